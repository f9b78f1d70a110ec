apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "umbel.name" . }}
  labels:
    {{- include "umbel.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "umbel.name" . }}-nodes
  replicas: {{ int .Values.replicas }}
  # No pod becomes ready alone, so all must start together. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Gives the replicas of a restarted node time to catch up before the next node stops.
  minReadySeconds: 30
  selector:
    matchLabels:
      {{- include "umbel.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "umbel.labels" . | nindent 8 }}
      annotations:
        checksum/config: {{ include "umbel.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Longer than `node.drain`.
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise each start would make the node's private files accessible to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      {{- if .Values.spreadOverZones }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              {{- include "umbel.selector" . | nindent 14 }}
      {{- end }}
      affinity:
        nodeAffinity: {{ toJson .Values.nodeAffinity }}
        {{- if .Values.onePodPerMachine }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "umbel.selector" . | nindent 18 }}
        {{- end }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      containers:
        - name: umbel
          image: "{{ required "set image.repository" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [node, --config, /etc/umbel/umbel.toml]
          env:
            - name: UMBEL__CLUSTER__ADVERTISE
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # A key of the ConfigMap, so that a change of `maintenance` needs no rolling update, which unready pods would block.
            - name: UMBEL_MAINTENANCE_FILE
              value: /etc/umbel/maintenance-$(POD_NAME)
            {{- if .Values.spreadOverZones }}
            - name: UMBEL__CLUSTER__ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            {{- end }}
            {{- with .Values.holdRelease }}
            # Not in the ConfigMap, which the pods of the previous release also read.
            - name: UMBEL__CLUSTER__HOLD_RELEASE
              value: {{ quote . }}
            {{- end }}
            {{- if (.Values.clickhouse).urls }}
            {{- include "umbel.clickhouseEnv" .Values.clickhouse | nindent 12 }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: mqtts, containerPort: 8883 }
            - { name: apps, containerPort: 8884 }
            - { name: api, containerPort: 8444 }
            - { name: monitoring, containerPort: 9464 }
            - { name: cluster, containerPort: 7400 }
            - { name: gossip, containerPort: 7400, protocol: UDP }
          # A node reads all of its state before it opens its ports. This allows 15 minutes.
          startupProbe:
            httpGet: { path: /livez, port: monitoring }
            periodSeconds: 2
            failureThreshold: 450
          livenessProbe:
            httpGet: { path: /livez, port: monitoring }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: monitoring }
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /var/lib/umbel }
            - { name: tmp, mountPath: /tmp }
            # Hides the image's /etc/umbel, which only the image's own user can enter.
            - { name: etc, mountPath: /etc/umbel, readOnly: true }
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: etc
          projected:
            defaultMode: 288 # 0440
            sources:
              - configMap:
                  name: {{ include "umbel.name" . }}
              {{- with (.Values.clickhouse).passwordSecret }}
              - secret:
                  name: {{ . }}
                  items:
                    - { key: password, path: clickhouse/password }
              {{- end }}
              {{- with (.Values.clickhouse).caSecret }}
              - secret:
                  name: {{ . }}
                  items:
                    - { key: ca.crt, path: clickhouse/ca.crt }
              {{- end }}
              {{- with .Values.backupSecret }}
              - secret:
                  name: {{ . }}
              {{- end }}
              - secret:
                  name: {{ required "set bootstrapSecret to the name of a Secret" .Values.bootstrapSecret }}
                  items:
                    - { key: secret, path: bootstrap/secret }
              - secret:
                  name: {{ required "set tlsSecret to the name of a Secret" .Values.tlsSecret }}
                  items:
                    - { key: tls.crt, path: tls/tls.crt }
                    - { key: tls.key, path: tls/tls.key }
              - secret:
                  name: {{ .Values.deviceCaSecret | default .Values.tlsSecret }}
                  items:
                    - { key: ca.crt, path: tls/ca.crt }
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
