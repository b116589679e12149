# Creates the secrets that the other pods wait for, and the pool. It changes nothing that exists.
apiVersion: batch/v1
kind: Job
metadata:
  name: tidemark-setup
spec:
  # A job cannot be changed, so it must be gone before the next apply.
  ttlSecondsAfterFinished: 60
  backoffLimit: 20
  template:
    metadata:
      labels: {app.kubernetes.io/name: tidemark-setup}
    spec:
      serviceAccountName: tidemark-setup
      restartPolicy: OnFailure
      enableServiceLinks: false
      # It reads the operator's key from the first node's disk.
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {statefulset.kubernetes.io/pod-name: tidemark-0}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # As in the site's pods: the kubelet sets the group of a local disk only for the first pod that mounts it.
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: setup
          image: tidemark-csi
          args:
            - setup
            - --data=/data/site
            - --pool=$(POOL)
            - --nats-url=tls://tidemark-0.$(DOMAIN):4222
            - --kubernetes=https://kubernetes.default.svc
          envFrom: [{configMapRef: {name: tidemark}}]
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 128Mi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /data, readOnly: true}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: data-tidemark-0}}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: tidemark-setup
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: tidemark-setup
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [tidemark-cluster, tidemark-http, tidemark-gateway, tidemark-driver]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: tidemark-setup
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: tidemark-setup}
subjects: [{kind: ServiceAccount, name: tidemark-setup, namespace: tidemark}]
