{{- define "localsnap.sidecar" -}}
imagePullPolicy: IfNotPresent
securityContext: {{ include "localsnap.unprivileged" . }}
resources: {requests: {cpu: 5m, memory: 32Mi}}
volumeMounts: [{name: socket, mountPath: /csi}]
{{- end -}}
# The CSI controller: one leader and one standby.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: localsnap-controller
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "localsnap.labels" "controller" }}
spec:
  replicas: 2
  selector: {matchLabels: {{ include "localsnap.labels" "controller" }}}
  template:
    metadata:
      labels: {{ include "localsnap.labels" "controller" }}
    spec:
      serviceAccountName: localsnap-controller
      priorityClassName: system-cluster-critical
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      dnsConfig: {{ include "localsnap.dns" . }}
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
      {{- include "localsnap.mobile" . | nindent 6 }}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector: {matchLabels: {{ include "localsnap.labels" "controller" }}}
        matchLabelKeys: [pod-template-hash]
      containers:
      - name: driver
        image: {{ quote .Values.image }}
        imagePullPolicy: IfNotPresent
        args:
        - csi
        - --relabel
        - --tls=/etc/localsnap/user
        - --servers={{ include "localsnap.servers" . }}
        securityContext: {{ include "localsnap.unprivileged" . }}
        resources: {requests: {cpu: 10m, memory: 32Mi}}
        startupProbe: {exec: {command: [/localsnap, probe, /csi/csi.sock]}, periodSeconds: 2, timeoutSeconds: 10, failureThreshold: 60}
        volumeMounts:
        - {name: socket, mountPath: /csi}
        - {name: user, mountPath: /etc/localsnap/user}
      - name: provisioner
        image: {{ .Values.sidecarRegistry }}/csi-provisioner:v6.4.1
        args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=60s, --extra-create-metadata]
        {{- include "localsnap.sidecar" . | nindent 8 }}
      - name: attacher
        image: {{ .Values.sidecarRegistry }}/csi-attacher:v4.13.1
        args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=60s, --retry-interval-max=10s]
        {{- include "localsnap.sidecar" . | nindent 8 }}
      - name: resizer
        image: {{ .Values.sidecarRegistry }}/csi-resizer:v2.3.1
        args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=60s]
        {{- include "localsnap.sidecar" . | nindent 8 }}
      {{- if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}
      - name: snapshotter
        image: {{ .Values.sidecarRegistry }}/csi-snapshotter:v8.7.1
        args:
        - --csi-address=/csi/csi.sock
        - --leader-election
        - --timeout=60s
        - --feature-gates=CSIVolumeGroupSnapshot={{ .Capabilities.APIVersions.Has "groupsnapshot.storage.k8s.io/v1" }}
        {{- include "localsnap.sidecar" . | nindent 8 }}
      {{- end }}
      volumes:
      - {name: socket, emptyDir: {}}
      - {name: user, secret: {secretName: localsnap-user, defaultMode: 256}} # 0400
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: localsnap-controller
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "localsnap.labels" "controller" }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {{ include "localsnap.labels" "controller" }}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: localsnap-controller, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: localsnap-controller, namespace: {{ quote .Release.Namespace }}}
rules:
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update, patch, delete]} # leader election
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: localsnap-controller, namespace: {{ quote .Release.Namespace }}}
subjects: [{kind: ServiceAccount, name: localsnap-controller, namespace: {{ quote .Release.Namespace }}}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: localsnap-controller}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: localsnap-controller}
rules:
- {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
- {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
- {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
- {apiGroups: [""], resources: [nodes, pods], verbs: [get, list, watch]}
- {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
- {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [get, list, watch, patch]}
- {apiGroups: [storage.k8s.io], resources: [volumeattachments/status], verbs: [patch]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch, update]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
- {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
- {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotclasses], verbs: [get, list, watch]}
- {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotcontents], verbs: [get, list, watch, update, patch]}
- {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotcontents/status], verbs: [update, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: localsnap-controller}
subjects: [{kind: ServiceAccount, name: localsnap-controller, namespace: {{ quote .Release.Namespace }}}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: localsnap-controller}
