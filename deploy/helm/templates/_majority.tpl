{{/* Tells whether an upgrade restarts the members. The stored template cannot be compared, because Kubernetes adds defaults to it. */}}
{{- define "conclave.memberChecksum" -}}
{{ include "conclave.member" . | fromYaml | toJson | sha256sum }}
{{- end }}

{{/*
Fails if the upgrade would take the majority away. A StatefulSet heeds no disruption budget, and with parallel pods it does not wait
for a lower pod that is down. Without a cluster, as in `helm template`, lookup finds nothing.
*/}}
{{- define "conclave.guardMajority" -}}
{{- if not (or .Values.idle (eq (toString .Values.force) (toString .Release.Revision))) }}
  {{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
    {{- $isIdle := not (first .spec.template.spec.containers).readinessProbe }}
    {{- if not $isIdle }}
      {{- with include "conclave.danger" (dict "root" $ "set" .) }}
        {{- fail (printf "%s To accept an outage, add --set force=%d. See \"A refused upgrade\" in docs/guides/kubernetes.md." . $.Release.Revision) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Writes how the upgrade would take the majority from the stored StatefulSet `set`, or nothing. Also takes `root`. */}}
{{- define "conclave.danger" -}}
{{- $name := .set.metadata.name }}
{{- $before := int .set.spec.replicas }}
{{- $after := int .root.Values.replicas }}
{{- $isChanged := or
  (ne (dig "annotations" "conclave/pod-checksum" "" .set.metadata) (include "conclave.memberChecksum" .root))
  (ne (first .set.spec.template.spec.containers).image (toString .root.Values.image))
}}
{{- $restarts := and $isChanged (ne .set.spec.updateStrategy.type "OnDelete") }}
{{- if or $restarts (lt $after $before) }}
  {{- $dropped := list }}
  {{- $down := list }}
  {{- $ready := 0 }}
  {{- /* A rollout begins at the last pod, and waits for each. So the pods after the last ready one are back before that stops. */}}
  {{- $repairedFirst := 0 }}
  {{- range until $before }}
    {{- $pod := printf "%s-%d" $name . }}
    {{- $isReady := include "conclave.isReady" (dict "set" $.set "pod" $pod) }}
    {{- if ge . $after }}
      {{- if $isReady }}{{ $dropped = append $dropped $pod }}{{ end }}
    {{- else if $isReady }}
      {{- $ready = add1 $ready }}
      {{- $repairedFirst = 0 }}
    {{- else }}
      {{- $down = append $down $pod }}
      {{- $repairedFirst = add1 $repairedFirst }}
    {{- end }}
  {{- end }}

  {{- /* A removed member is not ready. If this upgrade skips the removal, earlier ones may have too, and have left their claims. */}}
  {{- $members := min $before $after }}
  {{- if $dropped }}
    {{- $members = $before }}
    {{- range untilStep $before (int (mul 2 $before)) 1 }}
      {{- if lookup "v1" "PersistentVolumeClaim" $.set.metadata.namespace (printf "data-%s-%d" $name .) }}{{ $members = add1 $members }}{{ end }}
    {{- end }}
  {{- end }}
  {{- $majority := add1 (div $members 2) }}
  {{- $beforeRestart := add $ready $repairedFirst }}
  {{- /* One or two members lose their majority in every restart, so waiting would not help them. */}}
  {{- $isRestartFatal := and $restarts (le $beforeRestart $majority) (lt $beforeRestart $members) }}

  {{- if and $dropped (or (lt $ready $majority) $isRestartFatal) }}
    {{- printf "replicas=%d would stop %s, and this upgrade would leave no majority of the %d members. " $after (join ", " $dropped) $members }}
    {{- print "Run \"conclave members remove\" for each first, and wait until its pod is no longer ready." }}
  {{- else if $isRestartFatal }}
    {{- printf "This upgrade would restart a healthy member, and leave no majority of the %d members. " $members }}
    {{- printf "Try again when these pods are ready: %s." (join ", " $down) }}
  {{- else if and $restarts (lt $after $before) (gt $ready 0) (le $beforeRestart (add1 (div $before 2))) }}
    {{- printf "This upgrade would restart members and lower replicas. That leaves no majority if the last of the %d pods are down, but not removed. " $before }}
    {{- print "Check with \"conclave status\" that they are removed, and lower replicas in an upgrade of its own." }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Writes "true" if the pod named `pod` of `set` is ready. A healthy set answers for its pods, which Helm may not be allowed to read. */}}
{{- define "conclave.isReady" -}}
{{- /* A pod that is ending still counts as ready, but not as updated. */}}
{{- if eq (min (int .set.status.readyReplicas) (int .set.status.updatedReplicas)) (int .set.spec.replicas) }}true
{{- else }}
  {{- $pod := lookup "v1" "Pod" .set.metadata.namespace .pod }}
  {{- range ($pod.status).conditions }}
    {{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}true{{ end }}
  {{- end }}
{{- end }}
{{- end }}
