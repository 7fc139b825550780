{{/* Writes the fields that the pods of members and dashboard share. Takes `root`, and the values of the pod as `own`. */}}
{{- define "conclave.podFields" -}}
{{- $user := include "conclave.text" .root.Values.user | default "1000" }}
{{- $group := include "conclave.text" .root.Values.group | default $user }}
{{- if not (regexMatch "^(auto|[1-9][0-9]*)$" $user) }}{{ fail (printf "user must be a number above 0 or auto, not %s" $user) }}{{ end }}
{{- if not (regexMatch "^(auto|[0-9]+)$" $group) }}{{ fail (printf "group must be a number or auto, not %s" $group) }}{{ end -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .root.Values.imagePullSecrets }}
securityContext:
  runAsNonRoot: true
  {{- if ne $user "auto" }}
  runAsUser: {{ $user }}
  {{- end }}
  {{- if ne $group "auto" }}
  runAsGroup: {{ $group }}
  fsGroup: {{ $group }}
  {{- end }}
  # The default would open the data dir to the group at each start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- with .own.nodeSelector }}
nodeSelector: {{ include "conclave.texts" (list .) }}
{{- end }}
{{- with .own.tolerations }}
tolerations: {{- include "conclave.entries" . | indent 2 }}
{{- end }}
{{- with .own.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .own.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "conclave.containerFields" -}}
image: {{ required "set image to the one that you have built from deploy/Containerfile" .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* Continues a list with these objects. Their field `value` becomes a text, as variables and tolerations need it. */}}
{{- define "conclave.entries" -}}
{{- range . }}
{{- if not (kindIs "map" .) }}
  {{- fail "extraEnv, extraVolumes, extraVolumeMounts and tolerations must be lists of objects, as in the spec of a pod" }}
{{- end }}
{{- $entry := deepCopy . }}
{{- if hasKey . "value" }}{{ $_ := set $entry "value" (include "conclave.text" .value) }}{{ end }}
- {{ toJson $entry }}
{{- end }}
{{- end }}
