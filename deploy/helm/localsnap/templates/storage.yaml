# The operator creates one StatefulSet per storage node from this template.
apiVersion: v1
kind: PodTemplate
metadata:
  name: {{ include "localsnap.template" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "localsnap.labels" "storage" }}
template:
  metadata:
    labels: {{ include "localsnap.labels" "storage" }}
    annotations:
      localsnap.csi/revision: {{ include "localsnap.storagePod" . | sha256sum | quote }}
      localsnap.csi/image: {{ quote .Values.image }}
  spec:
    {{- include "localsnap.storagePod" . | nindent 4 }}
---
# A storage pod is ready only while its replicas are in sync, so this budget makes a drain wait for the resync.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: localsnap-storage
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "localsnap.labels" "storage" }}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {{ include "localsnap.labels" "storage" }}}
---
# The pods' DNS names. They are published before readiness, which requires that the pods find each other.
apiVersion: v1
kind: Service
metadata:
  name: localsnap-storage
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "localsnap.labels" "storage" }}
  annotations: {localsnap.csi/template: {{ include "localsnap.template" . }}} # stops the operators of other revisions
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "localsnap.labels" "storage" }}
  ports: [{name: probe, port: 5554}]
{{- range $slot := list 1 2 3 }}
---
# A fixed name for each metadata server, on whichever node it runs.
apiVersion: v1
kind: Service
metadata:
  name: localsnap-server-{{ $slot }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ include "localsnap.labels" "storage" }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {localsnap.csi/server: "{{ $slot }}"}
  ports: [{name: https, port: 5555}]
{{- end }}
---
# The web UI and the API, on the ready metadata servers.
apiVersion: v1
kind: Service
metadata:
  name: localsnap
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "localsnap.labels" "ui" }}
spec:
  type: {{ .Values.ui.serviceType }}
  selector: {localsnap.csi/api: "true"}
  ports: [{name: https, port: 5555}]
