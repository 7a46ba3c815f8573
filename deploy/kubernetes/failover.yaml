# Moves pods off dead nodes; see docs/operate/kubernetes-failover.md. It has its own pods, so that the controller's sidecars cannot delete pods.
apiVersion: v1
kind: ServiceAccount
metadata: {name: failover, namespace: localsnap}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: failover, namespace: localsnap}
spec:
  replicas: 2 # both are active
  selector: {matchLabels: {app: failover}}
  template:
    metadata: {labels: {app: failover}}
    spec:
      serviceAccountName: failover
      priorityClassName: system-cluster-critical
      nodeSelector: {kubernetes.io/os: linux}
      # Replace these pods quickly, in case both were on the node that died.
      tolerations:
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 1
            podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: failover}}}
      containers:
      - name: driver
        image: localhost/localsnap
        imagePullPolicy: IfNotPresent
        args: [csi, --tls=/etc/localsnap/user, --evict]
        envFrom: [configMapRef: {name: localsnap}]
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        volumeMounts:
        - {name: socket, mountPath: /csi}
        - {name: user, mountPath: /etc/localsnap/user}
      volumes:
      - {name: socket, emptyDir: {}}
      - {name: user, secret: {secretName: user, defaultMode: 0400}}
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
subjects: [{kind: ServiceAccount, name: failover, namespace: localsnap}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: localsnap-failover}
