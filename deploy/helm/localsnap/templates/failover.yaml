{{- if .Values.failover }}
# Moves pods off dead nodes. It has its own pods, so that the controller's sidecars cannot delete pods.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: localsnap-failover
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "localsnap.labels" "failover" }}
spec:
  replicas: 2 # both are active
  selector: {matchLabels: {{ include "localsnap.labels" "failover" }}}
  template:
    metadata:
      labels: {{ include "localsnap.labels" "failover" }}
    spec:
      serviceAccountName: localsnap-failover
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
        labelSelector: {matchLabels: {{ include "localsnap.labels" "failover" }}}
        matchLabelKeys: [pod-template-hash]
      containers:
      - name: driver
        image: {{ quote .Values.image }}
        imagePullPolicy: IfNotPresent
        args:
        - csi
        - --evict
        - --tls=/etc/localsnap/user
        - --servers={{ include "localsnap.servers" . }}
        securityContext: {{ include "localsnap.unprivileged" . }}
        resources: {requests: {cpu: 10m, memory: 32Mi}}
        startupProbe: {exec: {command: [/localsnap, probe, /csi/csi.sock]}, periodSeconds: 2, timeoutSeconds: 10, failureThreshold: 60}
        volumeMounts:
        - {name: socket, mountPath: /csi}
        - {name: user, mountPath: /etc/localsnap/user}
      volumes:
      - {name: socket, emptyDir: {}}
      - {name: user, secret: {secretName: localsnap-user, defaultMode: 256}} # 0400
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: localsnap-failover, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: localsnap-failover}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [get, list]}
- {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
- {apiGroups: [""], resources: [pods], verbs: [list, delete]}
- {apiGroups: [""], resources: [persistentvolumeclaims, persistentvolumes], verbs: [get]}
- {apiGroups: [""], resources: [events], verbs: [create]}
- {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [get, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: localsnap-failover}
subjects: [{kind: ServiceAccount, name: localsnap-failover, namespace: {{ quote .Release.Namespace }}}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: localsnap-failover}
{{- end }}
