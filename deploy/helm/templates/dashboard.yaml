{{- if (.Values.dashboard).enabled }}
{{- $own := .Values.dashboard }}
{{- $selector := "conclave.dashboardSelector" }}
{{- $secret := include "conclave.dashboardSecret" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-dashboard
  {{- include "conclave.metadata" (dict "root" . "selector" $selector) | nindent 2 }}
spec:
  # Sessions belong to one process.
  replicas: 1
  selector:
    matchLabels: {{- include $selector . | nindent 6 }}
  template:
    metadata:
      {{- include "conclave.metadata" (dict "root" . "selector" $selector "isPod" true "labels" $own.podLabels "annotations" $own.podAnnotations) | nindent 6 }}
    spec:
      {{- include "conclave.podFields" (dict "root" . "own" $own) | nindent 6 }}
      {{- with $own.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      containers:
        - name: dashboard
          {{- include "conclave.containerFields" . | nindent 10 }}
          command: [conclave, ui]
          args:
            - --login
            - --tls-proxy
            - --host=0.0.0.0
            - --port=2390
            {{- range $own.hosts }}
            - {{ print "--allow-host=" . | quote }}
            {{- end }}
            {{- range $own.args }}
            - {{ include "conclave.text" . | quote }}
            {{- end }}
          env:
            - { name: CONCLAVE_URL, valueFrom: { secretKeyRef: { name: {{ $secret }}, key: url } } }
            - name: CONCLAVE_DASHBOARD_TOKEN
              valueFrom: { secretKeyRef: { name: {{ $secret }}, key: token, optional: {{ not (.Values.podMonitor).enabled }} } }
            {{- include "conclave.entries" $own.extraEnv | indent 12 }}
          ports:
            - { name: http, containerPort: 2390 }
          # The page loads also while the store is down.
          livenessProbe:
            httpGet: { path: /, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /, port: http }
            timeoutSeconds: 5
          {{- with $own.resources }}
          resources: {{ toJson . }}
          {{- else }}
          resources: { requests: { cpu: 100m, memory: 256Mi }, limits: { memory: 1Gi } }
          {{- end }}
          {{- with $own.extraVolumeMounts }}
          volumeMounts: {{ toJson . }}
          {{- end }}
      {{- with $own.extraVolumes }}
      volumes: {{ toJson . }}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-dashboard
  {{- include "conclave.metadata" (dict "root" . "selector" $selector) | nindent 2 }}
spec:
  selector: {{- include $selector . | nindent 4 }}
  ports:
    - { name: http, port: 2390 }
{{- end }}
