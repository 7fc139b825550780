{{- include "conclave.guardMajority" . }}
{{- /* `helm template` prints no notes, so their warnings are also comments here. */}}
{{- include "conclave.unknownValues" . | replace "\n" "\n# " }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  {{- include "conclave.metadata" (dict "root" . "annotations" (dict "conclave/pod-checksum" (include "conclave.memberChecksum" .))) | nindent 2 }}
spec:
  serviceName: {{ .Release.Name }}
  replicas: {{ .Values.replicas }}
  # No pod is ready before the others run, so they must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "conclave.selector" . | nindent 6 }}
  template: {{- include "conclave.member" . | nindent 4 }}
  volumeClaimTemplates:
    {{- range $name, $volume := .Values.volumes }}
    - metadata: { name: {{ $name }} }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $volume.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ $volume.size }} }
    {{- end }}
