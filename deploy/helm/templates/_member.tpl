{{/* Template of the members' pods. A change of its fields restarts the members of every install. */}}
{{- define "conclave.member" -}}
{{- $members := dict "matchLabels" (include "conclave.selector" . | fromYaml) -}}
metadata:
  {{- include "conclave.metadata" (dict "root" . "isPod" true "labels" .Values.podLabels "annotations" .Values.podAnnotations) | nindent 2 }}
spec:
  {{- include "conclave.podFields" (dict "root" . "own" .Values) | nindent 2 }}
  {{- $affinity := deepCopy (.Values.affinity | default dict) }}
  {{- if .Values.strictSpread }}
    {{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
    {{- $apart := $affinity.podAntiAffinity | default dict }}
    {{- $terms := append (get $apart $required | default list) (dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $members) }}
    {{- $_ := set $affinity "podAntiAffinity" (set $apart $required $terms) }}
  {{- end }}
  {{- with $affinity }}
  affinity: {{ toJson . }}
  {{- end }}
  topologySpreadConstraints:
    {{- range .Values.topologySpreadConstraints }}
    - {{ set (deepCopy .) "labelSelector" (.labelSelector | default $members) | toJson }}
    {{- else }}
    {{- range $key, $rule := dict "kubernetes.io/hostname" "DoNotSchedule" "topology.kubernetes.io/zone" "ScheduleAnyway" }}
    - topologyKey: {{ $key }}
      whenUnsatisfiable: {{ $rule }}
      maxSkew: 1
      nodeTaintsPolicy: Honor
      labelSelector: {{ toJson $members }}
    {{- end }}
    {{- end }}
  containers:
    - name: conclave
      {{- include "conclave.containerFields" . | nindent 6 }}
      {{- if .Values.idle }}
      command: [sh, -c, "trap exit TERM; sleep infinity & wait"]
      {{- else }}
      command: [conclave, serve]
      args:
        - --peers-file=/run/conclave/peers/peers
        - --advertise=$(POD_NAME).{{ include "conclave.domain" . }}
        - --data-dir=/var/lib/conclave/serve
        - --backup-dir=/var/backups/conclave
        {{- range .Values.args }}
        - {{ include "conclave.text" . | quote }}
        {{- end }}
      livenessProbe:
        httpGet: { path: /livez, port: status }
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet: { path: /readyz, port: status }
        timeoutSeconds: 5
        periodSeconds: 5
      {{- end }}
      env:
        - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
        - { name: CONCLAVE_SECRET_FILE, value: /run/conclave/secret/cluster.secret }
        {{- include "conclave.entries" .Values.extraEnv | indent 8 }}
      ports:
        - { name: client, containerPort: 2379 }
        - { name: peer, containerPort: 2380 }
        - { name: status, containerPort: 2381 }
      resources: {{ toJson .Values.resources }}
      volumeMounts:
        - { name: data, mountPath: /var/lib/conclave }
        - { name: backups, mountPath: /var/backups/conclave }
        # Whole folders, because a subPath would miss later changes.
        - { name: peers, mountPath: /run/conclave/peers, readOnly: true }
        - { name: secret, mountPath: /run/conclave/secret, readOnly: true }
        {{- include "conclave.entries" .Values.extraVolumeMounts | indent 8 }}
  volumes:
    - name: peers
      configMap: { name: {{ .Release.Name }}-peers }
    - name: secret
      secret: { secretName: {{ include "conclave.text" .Values.secretName | quote }}, defaultMode: 0440 }
    {{- include "conclave.entries" .Values.extraVolumes | indent 4 }}
{{- end }}
