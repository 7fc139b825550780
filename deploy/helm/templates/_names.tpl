{{/* Selects the members. Kubernetes refuses to change a selector. */}}
{{- define "conclave.selector" -}}
app.kubernetes.io/name: conclave
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "conclave.dashboardSelector" -}}
app.kubernetes.io/name: conclave-dashboard
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{/* Domain below which the headless service gives each pod a name. */}}
{{- define "conclave.domain" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "conclave.dashboardSecret" -}}
{{ .Values.dashboard.secretName | default (print .Release.Name "-dashboard") | quote }}
{{- end }}

{{/* Jobs in Prometheus. Both names match the patterns of alerts.yaml. */}}
{{- define "conclave.job" -}}
conclave-etcd/{{ .Release.Namespace }}/{{ .Release.Name }}
{{- end }}

{{- define "conclave.dashboardJob" -}}
conclave-dashboard/{{ .Release.Namespace }}/{{ .Release.Name }}
{{- end }}

{{/* Writes labels and annotations. Takes `root`, and optionally `selector`, `labels`, `annotations` and `isPod`. */}}
{{- define "conclave.metadata" -}}
{{- $selector := include (.selector | default "conclave.selector") .root | fromYaml -}}
labels: {{ include "conclave.texts" (list .root.Values.labels .labels $selector) }}
{{- $shared := ternary .root.Values.annotations dict (not .isPod) }}
{{- if or $shared .annotations }}
annotations: {{ include "conclave.texts" (list $shared .annotations) }}
{{- end }}
{{- end }}
