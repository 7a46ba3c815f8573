{{- define "localsnap.backupPod" -}}
priorityClassName: system-cluster-critical
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
dnsConfig: {{ include "localsnap.dns" . }}
nodeSelector: {kubernetes.io/os: linux}
tolerations:
{{- include "localsnap.mobile" . | nindent 0 }}
volumes:
- {name: tls, secret: {secretName: localsnap-runner, defaultMode: 256}} # 0400
- {name: secret, secret: {secretName: {{ quote .Values.backup.secret }}, defaultMode: 256}}
- {name: repositories, configMap: {name: localsnap-repositories}}
- {name: run, hostPath: {path: /run/localsnap-kubernetes, type: DirectoryOrCreate}}
{{- end -}}

{{/* SELinux denies ordinary containers the gateway's socket. */}}
{{- define "localsnap.backupContainer" -}}
image: {{ quote .Values.image }}
imagePullPolicy: IfNotPresent
envFrom: [secretRef: {name: {{ quote .Values.backup.secret }}}]
env:
- {name: LOCALSNAP_SERVERS, value: {{ include "localsnap.servers" . | quote }}}
- {name: LOCALSNAP_TLS, value: /etc/localsnap/tls}
- {name: LOCALSNAP_GATEWAY, value: /run/localsnap-kubernetes/nbd.sock}
- {name: LOCALSNAP_REPOSITORIES, value: /etc/localsnap/repositories/repositories.conf}
- {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}, seLinuxOptions: {type: spc_t}}
resources: {requests: {cpu: 10m, memory: 64Mi}}
volumeMounts:
- {name: tls, mountPath: /etc/localsnap/tls}
- {name: secret, mountPath: /etc/localsnap/backup}
- {name: repositories, mountPath: /etc/localsnap/repositories}
- {name: run, mountPath: /run/localsnap-kubernetes}
{{- end -}}

{{- if .Values.backup.repository }}
# No action of localsnap's API can change this file, or delete backups that its minimum retains.
apiVersion: v1
kind: ConfigMap
metadata: {name: localsnap-repositories, namespace: {{ quote .Release.Namespace }}}
data:
  repositories.conf: |
    [{{ .Values.backup.repository }}]
    {{- if .Values.backup.encrypted }}
    LOCALSNAP_BACKUP_KEY=/etc/localsnap/backup/backup.key
    {{- end }}
    {{- if not .Values.backup.follow }}
    MIN_KEEP={{ .Values.backup.keep }}
    {{- if ne .Values.backup.expireDeleted "never" }}
    MIN_EXPIRE_DELETED={{ .Values.backup.expireDeleted }}
    {{- end }}
    {{- end }}
---
# Either runner resumes a run of the other.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: localsnap-runner
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "localsnap.labels" "runner" }}
spec:
  replicas: 2
  selector: {matchLabels: {{ include "localsnap.labels" "runner" }}}
  template:
    metadata:
      labels: {{ include "localsnap.labels" "runner" }}
    spec:
      {{- include "localsnap.backupPod" . | nindent 6 }}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector: {matchLabels: {{ include "localsnap.labels" "runner" }}}
        matchLabelKeys: [pod-template-hash]
      containers:
      - name: runner
        args: [backup, runner, --name=$(NODE)]
        {{- include "localsnap.backupContainer" . | nindent 8 }}
---
# Stores the values in the cluster's backup job. A Job cannot be changed, so its name changes with them.
apiVersion: batch/v1
kind: Job
metadata:
  name: localsnap-backup-{{ print (toJson .Values.backup) (include "localsnap.backupPod" .) (include "localsnap.backupContainer" .) | sha256sum | trunc 10 }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "localsnap.labels" "backup" }}
spec:
  backoffLimit: 1000000 # it waits for a new cluster, and for a corrected Secret
  template:
    metadata:
      labels: {{ include "localsnap.labels" "backup" }}
    spec:
      {{- include "localsnap.backupPod" . | nindent 6 }}
      restartPolicy: OnFailure
      containers:
      - name: set
        args:
        - backup
        - job
        - set
        - {{ if .Values.backup.follow }}standby{{ else }}nightly{{ end }}
        - {{ quote .Values.backup.repository }}
        - --no-allow
        - --timeout=2m
        {{- if .Values.backup.follow }}
        - --follow
        {{- else }}
        - {{ print "--at=" .Values.backup.at | quote }}
        - {{ print "--zone=" .Values.backup.zone | quote }}
        - {{ print "--keep=" .Values.backup.keep | quote }}
        - {{ print "--expire-deleted=" .Values.backup.expireDeleted | quote }}
        {{- if not .Values.backup.encrypted }}
        - --unencrypted
        {{- end }}
        {{- end }}
        {{- range .Values.backup.args }}
        - {{ quote . }}
        {{- end }}
        {{- include "localsnap.backupContainer" . | nindent 8 }}
{{- end }}
