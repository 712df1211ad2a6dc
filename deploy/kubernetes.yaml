# A three-node cluster. It reads confman.json from the Secret "confman"; see docs/kubernetes.md.
# Clients in the Kubernetes cluster connect to the Service "confman" on port 5000.
apiVersion: v1
kind: Service
metadata:
  name: confman
  labels: {app: confman}
spec:
  selector: {app: confman}
  ports:
    - {name: api, port: 5000}
---
# Gives the nodes stable DNS names, such as confman-0.confman-nodes. The names must resolve before
# the pods are ready, because a node needs its peers to become ready.
apiVersion: v1
kind: Service
metadata:
  name: confman-nodes
  labels: {app: confman}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: confman}
  ports:
    - {name: api, port: 5000}
    - {name: raft, port: 5001}
---
# Evict one node at a time, so that the other two keep a quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: confman
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: confman}
---
# The data directory until the first restore, which overrides it with the ConfigMap confman-restored.
# That one is not in this file, so that applying this file cannot undo a restore.
apiVersion: v1
kind: ConfigMap
metadata:
  name: confman-defaults
  labels: {app: confman}
data:
  DATA: /data
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: confman
  labels: {app: confman}
spec:
  replicas: 3
  serviceName: confman-nodes
  podManagementPolicy: Parallel # the first node cannot become ready alone
  selector:
    matchLabels: {app: confman}
  template:
    metadata:
      labels: {app: confman}
    spec:
      # Spread the nodes across hosts. With three or more hosts, use a "required" rule instead.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: confman}
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 45 # covers the preStop delay and a graceful shutdown
      containers:
        - name: confman
          image: confman # replace with your build of deploy/Dockerfile
          # If your pods run with another directory in args, such as /data/2, create this ConfigMap
          # BEFORE you apply this file, or they return to the data from before that restore:
          #   kubectl -n confman create configmap confman-restored --from-literal=DATA=/data/2
          args: ["-node", "$(POD)", "-data", "$(DATA)"]
          envFrom: # the last one wins
            - configMapRef: {name: confman-defaults}
            - configMapRef: {name: confman-restored, optional: true}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          ports:
            - {name: api, containerPort: 5000}
            - {name: raft, containerPort: 5001}
          # With Tls in confman.json, use {path: …, port: api, scheme: HTTPS} in both probes. The
          # names for the certificate are confman, confman.NAMESPACE.svc, localhost,
          # confman-0.confman-nodes, confman-1.confman-nodes and confman-2.confman-nodes.
          #
          # Allow a slow start: a node may have to copy all data from its peers.
          startupProbe:
            httpGet: {path: /health, port: api}
            periodSeconds: 5
            failureThreshold: 120
          readinessProbe:
            httpGet: {path: /health/ready, port: api}
            periodSeconds: 5
          # No liveness probe: a node exits on a fatal error, and a restart cannot restore a quorum.
          lifecycle:
            preStop: {sleep: {seconds: 5}} # let the Service stop routing to this pod
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            # Mount the whole directory: a subPath mount never receives updates.
            - {name: configuration, mountPath: /etc/confman, readOnly: true}
      volumes:
        - name: configuration
          secret: {secretName: confman, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          # Eight times state.db: enough for 260 MB, or about 130,000 changes of 2 KB.
          requests: {storage: 2Gi}
