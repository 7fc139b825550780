{{- if (.Values.podMonitor).enabled }}
{{- $interval := .Values.podMonitor.interval | default "30s" | quote }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  {{- include "conclave.metadata" (dict "root" . "labels" .Values.podMonitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "conclave.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: status
      path: /metrics
      interval: {{ $interval }}
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ include "conclave.job" . }} }
        # The address of a pod changes with each restart.
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- if (.Values.dashboard).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}-dashboard
  {{- include "conclave.metadata" (dict "root" . "selector" "conclave.dashboardSelector" "labels" .Values.podMonitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "conclave.dashboardSelector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      path: /
      params: { route: [metrics] }
      interval: {{ $interval }}
      authorization:
        credentials: { name: {{ include "conclave.dashboardSecret" . }}, key: token }
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ include "conclave.dashboardJob" . }} }
{{- end }}
{{- end }}
