# Rendered from deploy/helm/mainstay by deploy/helm/render.py. Edit your own copy as you like.
# Nightly backups, keeping the last 14: see docs/using/backups.md. Apply this once the cluster is running:
#
#   kubectl exec --namespace NAMESPACE mainstay-0 -- mainstay auth key create backup --grant cluster:admin --no-expiry
#   openssl rand -hex 32 > backup.key          # keep a copy of it elsewhere: without it, no backup can be restored
#   kubectl create secret generic mainstay-backup --namespace NAMESPACE \
#       --from-literal=api-key=KEY --from-file=ca.crt=../certs/ca.crt --from-file=backup.key
#   kubectl apply --namespace NAMESPACE --kustomize .
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: mainstay-backups
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 50Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: mainstay-backup
  labels:
    app.kubernetes.io/name: mainstay-backup
spec:
  schedule: "30 2 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels:
            app.kubernetes.io/name: mainstay-backup
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            runAsGroup: 1000
            fsGroup: 1000
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              image: "mainstay:latest"
              args:
                - backup
                - create
                - --address=mainstay:7233
                - --tls-ca-path=/secrets/ca.crt
                - --key-file=/secrets/backup.key
                - --into=/backups
                - --keep=14
              env:
                - name: TEMPORAL_API_KEY
                  valueFrom:
                    secretKeyRef:
                      name: "mainstay-backup"
                      key: api-key
              securityContext:
                readOnlyRootFilesystem: true
                allowPrivilegeEscalation: false
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: secrets, mountPath: /secrets, readOnly: true }
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: mainstay-backups
            - name: secrets
              secret:
                secretName: "mainstay-backup"
                defaultMode: 0440
