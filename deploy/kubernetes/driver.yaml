# The localsnap CSI driver: a controller Deployment and a node DaemonSet. See docs/reference/kubernetes-external.md for the prerequisites.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: localsnap.csi}
spec:
  attachRequired: true # ControllerUnpublishVolume releases the volumes of a failed node
  fsGroupPolicy: File
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: controller, namespace: localsnap}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: controller, namespace: localsnap}
spec:
  replicas: 2 # one leader and one standby
  selector: {matchLabels: {app: controller}}
  template:
    metadata: {labels: {app: controller}}
    spec:
      serviceAccountName: controller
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
            podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: controller}}}
      containers:
      - name: driver
        image: localhost/localsnap
        imagePullPolicy: IfNotPresent
        args: [csi, --relabel, --tls=/etc/localsnap/user]
        envFrom: [configMapRef: {name: localsnap}]
        securityContext: &unprivileged
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        volumeMounts:
        - {name: socket, mountPath: /csi}
        - {name: user, mountPath: /etc/localsnap/user}
      - name: provisioner
        image: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
        args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=60s, --extra-create-metadata]
        securityContext: *unprivileged
        volumeMounts: [{name: socket, mountPath: /csi}]
      - name: attacher
        image: registry.k8s.io/sig-storage/csi-attacher:v4.13.1
        args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=60s, --retry-interval-max=10s]
        securityContext: *unprivileged
        volumeMounts: [{name: socket, mountPath: /csi}]
      - name: resizer
        image: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
        args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=60s]
        securityContext: *unprivileged
        volumeMounts: [{name: socket, mountPath: /csi}]
      - name: snapshotter
        image: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
        args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=60s]
        securityContext: *unprivileged
        volumeMounts: [{name: socket, mountPath: /csi}]
      volumes:
      - {name: socket, emptyDir: {}}
      - {name: user, secret: {secretName: user, defaultMode: 0400}}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: node, namespace: localsnap}
spec:
  # The old pod stops only once its successor runs, which waits for it because of --handover.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  minReadySeconds: 5
  selector: {matchLabels: {app: node}}
  template:
    metadata: {labels: {app: node}}
    spec:
      # The nbd netlink interface exists only in the host's network namespace. The host's PIDs are needed to find a disk's users.
      hostNetwork: true
      hostPID: true
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 75 # includes up to 45 s of --handover
      containers:
      - name: gateway
        image: localhost/localsnap
        imagePullPolicy: IfNotPresent
        args:
        - gateway
        - --tls=/etc/localsnap/gateway
        - --servers=$(LOCALSNAP_SERVERS)
        - --data=/var/lib/localsnap/kubernetes
        - --nbd-socket=/run/localsnap-kubernetes/nbd.sock
        - --handover=/run/localsnap-kubernetes
        - --nbd-port=0 # only the socket is used
        envFrom: [configMapRef: {name: localsnap}]
        securityContext:
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL], add: [SYS_RESOURCE]} # for PR_SET_IO_FLUSHER, which avoids writeback deadlocks
          seLinuxOptions: {type: spc_t} # may write the node's directories
        resources: {requests: {cpu: 100m, memory: 128Mi}}
        volumeMounts:
        - {name: gateway, mountPath: /etc/localsnap/gateway}
        - {name: data, mountPath: /var/lib/localsnap/kubernetes}
        - {name: run, mountPath: /run/localsnap-kubernetes}
      - name: driver
        image: localhost/localsnap
        imagePullPolicy: IfNotPresent
        # --root makes absolute paths refer to the node. Relative paths stay in the container, below this directory.
        workingDir: /etc/localsnap
        args:
        - csi
        - --root=/node
        - --tls=user
        - --handover=/run/localsnap-kubernetes
        - --gateway=/run/localsnap-kubernetes/nbd.sock
        - --listen=/var/lib/kubelet/plugins/localsnap.csi/csi.sock
        - --registry=/var/lib/kubelet/plugins_registry
        envFrom: [configMapRef: {name: localsnap}]
        env: [{name: LOCALSNAP_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        securityContext: {privileged: true}
        volumeMounts:
        - {name: user, mountPath: /etc/localsnap/user}
        - {name: node, mountPath: /node, mountPropagation: Bidirectional}
      volumes:
      - {name: gateway, secret: {secretName: gateway, defaultMode: 0400}}
      - {name: user, secret: {secretName: user, defaultMode: 0400}}
      - {name: data, hostPath: {path: /var/lib/localsnap/kubernetes, type: DirectoryOrCreate}}
      - {name: run, hostPath: {path: /run/localsnap-kubernetes, type: DirectoryOrCreate}}
      - {name: node, hostPath: {path: /}}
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
subjects: [{kind: ServiceAccount, name: controller, namespace: localsnap}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: localsnap-controller}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: controller, namespace: localsnap}
rules:
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update, patch, delete]} # leader election
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: controller, namespace: localsnap}
subjects: [{kind: ServiceAccount, name: controller, namespace: localsnap}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: controller}
