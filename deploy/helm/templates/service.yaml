apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  {{- include "conclave.metadata" (dict "root" .) | nindent 2 }}
spec:
  clusterIP: None
  # The pods must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{- include "conclave.selector" . | nindent 4 }}
  ports:
    - { name: client, port: 2379 }
    - { name: peer, port: 2380 }
    - { name: status, port: 2381 }
