{{- $name := include "cairn.name" . }}
{{- $secretVolumes := include "cairn.secretVolumes" . | fromYaml }}
{{- /* With fewer than three nodes, no node is ever safe to stop. */}}
{{- $safeStop := ge (int .Values.replicas) 3 | ternary (int .Values.safeStopSeconds) 0 -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "cairn.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  # No node is ready before all have started. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels: {{- include "cairn.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "cairn.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        # The file is applied at startup, so a change must restart the pods.
        checksum/apply: {{ sha256sum .Values.apply | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # A Service named cairn-* would otherwise define CAIRN_* variables.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # The preStop hook, and then a minute for running requests.
      terminationGracePeriodSeconds: {{ add $safeStop 60 }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      {{- $pods := dict "matchLabels" (include "cairn.selector" . | fromYaml) }}
      {{- $machine := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $pods }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: {{- list $machine | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{- toYaml $machine | nindent 16 }}
          {{- end }}
      {{- if .Values.zones.enabled }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {{- toYaml $pods | nindent 12 }}
      {{- end }}
      containers:
        - name: cairn
          {{- $repository := required "set image.repository: build deploy/Dockerfile and push it to your registry" .Values.image.repository }}
          image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: ["server", "/data/disk-{1..{{ .Values.drives.count }}}"]
          env:
            {{- range $variable, $value := include "cairn.settings" . | fromYaml }}
            - name: {{ $variable }}
              value: {{ quote $value }}
            {{- end }}
            {{- if .Values.zones.enabled }}
            # Kubernetes 1.35 copies this label from the machine to the pod. Before that, the variable is empty.
            - name: CAIRN_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: s3, containerPort: 9000}
            - {name: console, containerPort: 9100}
            - {name: metrics, containerPort: 9200}
            - {name: peer, containerPort: 7000}
          # This path also responds while the node waits for its peers or replays its log, so no startup probe is needed.
          livenessProbe:
            httpGet: {path: /health/live, port: s3, scheme: {{ include "cairn.scheme" . | upper }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/ready, port: s3, scheme: {{ include "cairn.scheme" . | upper }}}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          {{- if $safeStop }}
          lifecycle:
            preStop:
              exec:
                # `helm uninstall` deletes the Service of the peers, which ends the wait.
                command:
                  - cairn
                  - node
                  - can-stop
                  - --wait
                  - --timeout={{ $safeStop }}s
                  - --while-resolves={{ include "cairn.peerDomain" . }}
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: state, mountPath: /data/state}
            {{- range until (int .Values.drives.count) }}
            - {name: disk-{{ add1 . }}, mountPath: /data/disk-{{ add1 . }}}
            {{- end }}
            {{- range $volume, $_ := $secretVolumes }}
            - {name: {{ $volume }}, mountPath: /etc/cairn/{{ $volume }}, readOnly: true}
            {{- end }}
            {{- if .Values.apply }}
            - {name: apply, mountPath: /etc/cairn/apply, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- range $volume, $secret := $secretVolumes }}
        - name: {{ $volume }}
          # 0440: Cairn refuses a private key that every user can read.
          secret: {secretName: {{ quote $secret }}, defaultMode: 288}
        {{- end }}
        {{- if .Values.apply }}
        - name: apply
          secret: {secretName: {{ $name }}-apply, defaultMode: 288}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec: {{- include "cairn.claimSpec" .Values.state | nindent 8 }}
    {{- range until (int .Values.drives.count) }}
    - metadata:
        name: disk-{{ add1 . }}
      spec: {{- include "cairn.claimSpec" $.Values.drives | nindent 8 }}
    {{- end }}
