# A nightly backup of the cluster in kubernetes.yaml; see docs/containers.md. Apply it in the servers'
# Kubernetes namespace, after setting the image and the storage class.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: confman-backup
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: confman-backup
spec:
  # Add a storageClassName whose volumes outlive this claim and the Kubernetes cluster, such as NFS
  # with "reclaimPolicy: Retain".
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 2Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: confman-backup
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Replace # a job that hangs must not block the next
  jobTemplate:
    spec:
      template:
        spec:
          serviceAccountName: confman-backup
          automountServiceAccountToken: false
          restartPolicy: Never
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: confman # replace with your build of deploy/Dockerfile
              command: [/usr/local/bin/confman] # the image's entry point starts a server
              args: [backup, /backup/confman.backup]
              env:
                - {name: CONFMAN_URL, value: "https://confman.confman.svc:5000"}
                - {name: CONFMAN_KEY_FILE, value: /var/run/confman/token}
                - {name: CONFMAN_CA, value: /var/run/confman/api.crt} # ends with the CA's certificate
              resources:
                requests: {cpu: 10m, memory: 32Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backup, mountPath: /backup}
                - {name: credentials, mountPath: /var/run/confman, readOnly: true}
          volumes:
            - name: backup
              persistentVolumeClaim: {claimName: confman-backup}
            - name: credentials
              projected:
                defaultMode: 0440
                sources:
                  # The other files of this Secret are only for the servers.
                  - secret: {name: confman, items: [{key: api.crt, path: api.crt}]}
                  # The audience is the Auth.Url of the servers.
                  - serviceAccountToken: {path: token, audience: "https://confman.confman.svc:5000"}
