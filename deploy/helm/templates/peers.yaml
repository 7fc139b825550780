# The pods read this list again when it changes. In their arguments, it would restart them whenever the cluster grows.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-peers
  {{- include "conclave.metadata" (dict "root" .) | nindent 2 }}
data:
  peers: |
    {{- range until (int .Values.replicas) }}
    {{ $.Release.Name }}-{{ . }}.{{ include "conclave.domain" $ }}
    {{- end }}
