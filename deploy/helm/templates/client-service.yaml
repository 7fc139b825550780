{{- if (.Values.clientService).enabled }}
apiVersion: v1
kind: Service
metadata:
  # The members put this name into their certificates.
  name: {{ .Release.Name }}-client
  {{- include "conclave.metadata" (dict "root" . "annotations" .Values.clientService.annotations) | nindent 2 }}
spec:
  type: {{ .Values.clientService.type | default "ClusterIP" }}
  selector: {{- include "conclave.selector" . | nindent 4 }}
  ports:
    - { name: client, port: 2379 }
{{- end }}
