{{/*
An upgrade that reuses its values does not read values.yaml. So each template must work without the values that are newer than
version 0.1.0 of the chart, and repeats their defaults.
*/}}

{{/* Writes a value as text. Helm reads the numbers of a file as floats, and would print 8000000000 as 8e+09. */}}
{{- define "conclave.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else if not (kindIs "invalid" .) }}{{ toJson . }}{{ end }}
{{- end }}

{{/* Merges a list of maps into one whose values are texts. Later maps win. */}}
{{- define "conclave.texts" -}}
{{- $texts := dict }}
{{- range . }}
  {{- range $key, $value := . }}
    {{- if not (kindIs "invalid" $value) }}{{ $_ := set $texts $key (include "conclave.text" $value) }}{{ end }}
  {{- end }}
{{- end }}
{{- toJson $texts }}
{{- end }}

{{/* Writes a line for each value that the chart does not know. A schema would refuse the upgrade of an install that has one. */}}
{{- define "conclave.unknownValues" -}}
{{- $ofPod := "args resources nodeSelector tolerations affinity priorityClassName serviceAccountName podLabels podAnnotations extraEnv extraVolumes extraVolumeMounts" }}
{{- $ofChart := "image imagePullSecrets secretName replicas idle force volumes strictSpread topologySpreadConstraints labels annotations user group clientService podMonitor prometheusRule dashboard" }}
{{- $ofParentChart := "global enabled" }}
{{- $sections := list
  (dict "path" "" "values" .Values "known" (cat $ofChart $ofPod $ofParentChart))
  (dict "path" "clientService." "values" .Values.clientService "known" "enabled type annotations")
  (dict "path" "podMonitor." "values" .Values.podMonitor "known" "enabled interval labels")
  (dict "path" "prometheusRule." "values" .Values.prometheusRule "known" "enabled labels")
  (dict "path" "dashboard." "values" .Values.dashboard "known" (cat "enabled secretName hosts" $ofPod))
}}
{{- range $name, $volume := .Values.volumes }}
  {{- $sections = append $sections (dict "path" (print "volumes." $name ".") "values" $volume "known" "size storageClass") }}
{{- end }}
{{- range $section := $sections }}
  {{- range $key, $value := .values }}
    {{- if not (or (has $key (splitList " " $section.known)) (kindIs "invalid" $value)) }}
WARNING: the chart ignores the value {{ $section.path }}{{ $key }}. {{ if eq (print $section.path $key) "replicaCount" }}Set replicas instead.{{ else }}"helm show values" lists those that it knows.{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
