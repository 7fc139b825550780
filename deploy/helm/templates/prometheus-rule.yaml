{{- if (.Values.prometheusRule).enabled }}
{{- if not (.Values.podMonitor).enabled }}
  {{- fail "prometheusRule watches only the jobs of podMonitor: set podMonitor.enabled=true, or load deploy/alerts.yaml for jobs of your own" }}
{{- end }}
{{- $jobs := dict "conclave-server" (include "conclave.job" .) }}
{{- if (.Values.dashboard).enabled }}{{ $_ := set $jobs "conclave-dashboard" (include "conclave.dashboardJob" .) }}{{ end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  {{- include "conclave.metadata" (dict "root" . "labels" .Values.prometheusRule.labels) | nindent 2 }}
spec:
  groups:
    {{- range $group := (.Files.Get "alerts.yaml" | fromYaml).groups }}
    {{- with $job := get $jobs $group.name }}
    - name: {{ $group.name }}
      rules:
        {{- range $group.rules }}
        {{- /* Each metric gets the job. Otherwise the rules would also fire for other releases, and for the etcd of Kubernetes. */}}
        {{- $expr := regexReplaceAll `\{job=~"[^"]*"\}` .expr "" }}
        {{- $expr = regexReplaceAll `\b(up|etcd_\w+|conclave_\w+)\b` $expr (printf `${1}{job=%q}` $job) | replace "}{" "," }}
        {{- /* The operator routes alerts by their namespace, which an aggregation drops. */}}
        - {{- merge (dict "expr" $expr "labels" (dict "namespace" $.Release.Namespace)) . | toYaml | nindent 10 }}
        {{- end }}
    {{- end }}
    {{- end }}
{{- end }}
