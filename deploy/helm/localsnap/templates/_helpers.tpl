{{/* TestChart renders these templates without Helm, and knows only the functions that they use. */}}

{{/* The labels of a component, which also select its pods. */}}
{{- define "localsnap.labels" -}}
{app.kubernetes.io/name: localsnap, app.kubernetes.io/component: {{ . }}}
{{- end }}

{{/* The addresses of the metadata servers. A cluster with one server has no pods behind the other two. */}}
{{- define "localsnap.servers" -}}
{{ range $slot := list 1 2 3 }}{{ if gt $slot 1 }},{{ end }}localsnap-server-{{ $slot }}.{{ $.Release.Namespace }}.svc:5555{{ end }}
{{- end }}

{{/*
A DNS server on a dead node must not delay a failover for the default 5 s. With no-reload, the node's driver
retains the pod's resolver after it has changed its root directory to the node's.
*/}}
{{- define "localsnap.dns" -}}
{options: [{name: timeout, value: "1"}, {name: attempts, value: "3"}, {name: no-reload}]}
{{- end }}

{{- define "localsnap.unprivileged" -}}
{allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{/*
SYS_RESOURCE is for PR_SET_IO_FLUSHER and IPC_LOCK for mlock. Both avoid deadlocks in writeback.
SELinux denies ordinary containers the node's directories, and the kubelet does not relabel those.
*/}}
{{- define "localsnap.flusher" -}}
{allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL], add: [SYS_RESOURCE, IPC_LOCK]}, seLinuxOptions: {type: spc_t}}
{{- end }}

{{/* The tolerations of a Deployment, which leaves a dead node after 5 s instead of 5 minutes. */}}
{{- define "localsnap.mobile" -}}
- {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
- {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
{{- range .Values.tolerations }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* The name of the PodTemplate changes with every setting, and so identifies the operator of a revision. */}}
{{- define "localsnap.template" -}}
localsnap-storage-{{ print (toJson .Values) (include "localsnap.storagePod" .) | sha256sum | trunc 10 }}
{{- end }}

{{/* The spec of a storage pod. The operator adds the node, the roles and the Secret of the volume tls. */}}
{{- define "localsnap.storagePod" -}}
priorityClassName: system-node-critical
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
dnsConfig: {{ include "localsnap.dns" . }}
terminationGracePeriodSeconds: 100 # includes up to 45 s of --handover
nodeSelector: {kubernetes.io/os: linux}
readinessGates: [conditionType: localsnap.csi/in-sync]
tolerations:
- {key: node.kubernetes.io/unreachable, operator: Exists}
- {key: node.kubernetes.io/not-ready, operator: Exists}
- {key: node.kubernetes.io/disk-pressure, operator: Exists}
- {key: node.kubernetes.io/memory-pressure, operator: Exists}
- {key: node.kubernetes.io/pid-pressure, operator: Exists}
{{- range .Values.tolerations }}
- {{ toJson . }}
{{- end }}
containers:
- name: node
  image: {{ quote .Values.image }}
  imagePullPolicy: IfNotPresent
  args:
  - node
  - pod
  - --tls=/etc/localsnap/tls
  - --handover=/run/localsnap-kubernetes
  - {{ print "--data=" .Values.storage.directory | quote }}
  {{- range .Values.storage.args }}
  - {{ quote . }}
  {{- end }}
  securityContext: {{ include "localsnap.flusher" . }}
  resources: {{ toJson .Values.storage.resources }}
  readinessProbe: {httpGet: {scheme: HTTPS, port: 5554, path: /readyz}, periodSeconds: 3, timeoutSeconds: 3, failureThreshold: 5}
  livenessProbe: {httpGet: {scheme: HTTPS, port: 5554, path: /healthz}, periodSeconds: 20, timeoutSeconds: 10, failureThreshold: 6}
  volumeMounts:
  - {name: tls, mountPath: /etc/localsnap/tls}
  - {name: run, mountPath: /run/localsnap-kubernetes}
  - {name: data, mountPath: {{ quote .Values.storage.directory }}}
volumes:
- {name: tls, secret: {secretName: localsnap-chunkserver}}
- {name: run, hostPath: {path: /run/localsnap-kubernetes, type: DirectoryOrCreate}}
- {name: data, hostPath: {path: {{ quote .Values.storage.directory }}, type: DirectoryOrCreate}}
{{- end }}
