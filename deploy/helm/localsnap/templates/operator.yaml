# The operator becomes ready when all storage pods are current and in sync, so helm --wait covers them.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: localsnap-operator
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "localsnap.labels" "operator" }}
spec:
  replicas: 1
  progressDeadlineSeconds: 604800 # an upgrade includes a resync of each node
  selector: {matchLabels: {{ include "localsnap.labels" "operator" }}}
  template:
    metadata:
      labels: {{ include "localsnap.labels" "operator" }}
    spec:
      serviceAccountName: localsnap-operator
      priorityClassName: system-cluster-critical
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      dnsConfig: {{ include "localsnap.dns" . }}
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532}
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
      {{- include "localsnap.mobile" . | nindent 6 }}
      containers:
      - name: operator
        image: {{ quote .Values.image }}
        imagePullPolicy: IfNotPresent
        args:
        - operator
        - --namespace={{ .Release.Namespace }}
        - --template={{ include "localsnap.template" . }}
        - --dir=/run/localsnap
        {{- range .Values.nodes }}
        - {{ print "--node=" . | quote }}
        {{- end }}
        {{- range $label, $value := .Values.nodeSelector }}
        - {{ printf "--selector=%s=%v" $label $value | quote }}
        {{- end }}
        {{- range .Values.servers }}
        - {{ print "--server=" . | quote }}
        {{- end }}
        env: # for commands that kubectl exec runs
        - {name: LOCALSNAP_SERVERS, value: {{ include "localsnap.servers" . | quote }}}
        - {name: LOCALSNAP_TLS, value: /run/localsnap/admin}
        securityContext: {{ include "localsnap.unprivileged" . }}
        resources: {requests: {cpu: 10m, memory: 32Mi}}
        readinessProbe: {httpGet: {port: 5554, path: /readyz}, periodSeconds: 3, timeoutSeconds: 3}
        livenessProbe: {httpGet: {port: 5554, path: /healthz}, periodSeconds: 20, timeoutSeconds: 10}
        volumeMounts: [{name: run, mountPath: /run/localsnap}]
      volumes: [{name: run, emptyDir: {medium: Memory}}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: localsnap-operator, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: localsnap-operator, namespace: {{ quote .Release.Namespace }}}
rules:
- {apiGroups: [""], resources: [podtemplates, services], verbs: [get]}
- {apiGroups: [""], resources: [secrets, configmaps], verbs: [get, create, update]}
- {apiGroups: [""], resources: [pods], verbs: [list, delete]}
- {apiGroups: [""], resources: [pods/status], verbs: [patch]}
- {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
- {apiGroups: [apps], resources: [statefulsets], verbs: [list, create, patch, delete]}
- {apiGroups: [storage.k8s.io], resources: [csistoragecapacities], verbs: [list, create, patch, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: localsnap-operator, namespace: {{ quote .Release.Namespace }}}
subjects: [{kind: ServiceAccount, name: localsnap-operator, namespace: {{ quote .Release.Namespace }}}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: localsnap-operator}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: localsnap-operator}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [list]}
- {apiGroups: [""], resources: [events], verbs: [create]}
- {apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: localsnap-operator}
subjects: [{kind: ServiceAccount, name: localsnap-operator, namespace: {{ quote .Release.Namespace }}}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: localsnap-operator}
