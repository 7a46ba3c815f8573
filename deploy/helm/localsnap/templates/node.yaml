# The gateway and the CSI node service. A drain does not evict a DaemonSet, so they outlast the pods that use them.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: localsnap-node
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "localsnap.labels" "node" }}
spec:
  # The old pod stops only once its successor runs, which waits for it because of --handover.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  minReadySeconds: 5
  selector: {matchLabels: {{ include "localsnap.labels" "node" }}}
  template:
    metadata:
      labels: {{ include "localsnap.labels" "node" }}
      annotations: {localsnap.csi/image: {{ quote .Values.image }}}
    spec:
      # The nbd netlink interface exists only in the host's network namespace. The host's PIDs are needed to find a disk's users.
      hostNetwork: true
      hostPID: true
      dnsPolicy: ClusterFirstWithHostNet
      dnsConfig: {{ include "localsnap.dns" . }}
      priorityClassName: system-node-critical
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 75 # includes up to 45 s of --handover
      initContainers:
      - name: check # always succeeds; the operator publishes its termination message
        image: {{ quote .Values.image }}
        imagePullPolicy: IfNotPresent
        args:
        - check-node
        - --root=/node
        - {{ print "--kubelet=" .Values.kubeletDirectory | quote }}
        - --fs={{ .Values.storageClass.fsType }}
        - --fuse={{ .Values.fuse }}
        securityContext: {privileged: true}
        resources: {requests: {cpu: 10m, memory: 32Mi}}
        volumeMounts: [{name: node, mountPath: /node}]
      containers:
      - name: driver
        image: {{ quote .Values.image }}
        imagePullPolicy: IfNotPresent
        # --root makes absolute paths refer to the node. Relative paths stay in the container, below this directory.
        workingDir: /etc/localsnap
        args:
        - csi
        - --root=/node
        - --tls=user
        - --handover=/run/localsnap-kubernetes
        - --servers={{ include "localsnap.servers" . }}
        - --gateway=/run/localsnap-kubernetes/nbd.sock
        - --listen={{ .Values.kubeletDirectory }}/plugins/localsnap.csi/csi.sock
        - --registry={{ .Values.kubeletDirectory }}/plugins_registry
        {{- if .Values.fuse }}
        - --fuse
        {{- end }}
        env: [{name: LOCALSNAP_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        securityContext: {privileged: true}
        resources: {requests: {cpu: 10m, memory: 32Mi}}
        startupProbe:
          exec: {command: [/localsnap, probe, /csi/csi.sock, --handover=/node/run/localsnap-kubernetes]}
          periodSeconds: 2
          timeoutSeconds: 10
          failureThreshold: 60
        volumeMounts:
        - {name: user, mountPath: /etc/localsnap/user}
        - {name: node, mountPath: /node, mountPropagation: Bidirectional}
        - {name: plugin, mountPath: /csi}
      - name: gateway
        image: {{ quote .Values.image }}
        imagePullPolicy: IfNotPresent
        args:
        - gateway
        - --tls=/etc/localsnap/gateway
        - --servers={{ include "localsnap.servers" . }}
        - --data=/var/lib/localsnap/kubernetes
        - --nbd-socket=/run/localsnap-kubernetes/nbd.sock
        - --handover=/run/localsnap-kubernetes
        - --nbd-port=0 # only the socket is used
        securityContext: {{ include "localsnap.flusher" . }}
        resources: {{ toJson .Values.gateway.resources }}
        startupProbe:
          exec: {command: [/localsnap, probe, /var/lib/localsnap/kubernetes/admin.sock]}
          periodSeconds: 2
          timeoutSeconds: 10
          failureThreshold: 60
        volumeMounts:
        - {name: gateway, mountPath: /etc/localsnap/gateway}
        - {name: data, mountPath: /var/lib/localsnap/kubernetes}
        - {name: run, mountPath: /run/localsnap-kubernetes}
      volumes:
      - {name: gateway, secret: {secretName: localsnap-gateway, defaultMode: 256}} # 0400
      - {name: user, secret: {secretName: localsnap-user, defaultMode: 256}}
      - {name: data, hostPath: {path: /var/lib/localsnap/kubernetes, type: DirectoryOrCreate}}
      - {name: run, hostPath: {path: /run/localsnap-kubernetes, type: DirectoryOrCreate}}
      - {name: plugin, hostPath: {path: {{ print .Values.kubeletDirectory "/plugins/localsnap.csi" | quote }}, type: DirectoryOrCreate}}
      - {name: node, hostPath: {path: /}}
