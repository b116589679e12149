# The driver's controller, and the sidecars that call it for claims and snapshots. Mounted volumes do not depend on it.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tidemark-controller
spec:
  # Each sidecar elects its own leader, so with two pods two drivers would work on the same volumes.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: tidemark-controller}
  template:
    metadata:
      labels: {app.kubernetes.io/name: tidemark-controller}
    spec:
      serviceAccountName: tidemark-controller
      priorityClassName: system-cluster-critical
      enableServiceLinks: false
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: driver
          image: tidemark-csi
          args:
            - controller
            - --socket=/csi/csi.sock
            - --pool=$(POOL)
            - "--gateway-prefix=kubernetes:$(SITE):"
            - --nats-url=tls://tidemark-0.$(DOMAIN):4222,tls://tidemark-1.$(DOMAIN):4222,tls://tidemark-2.$(DOMAIN):4222
            - --creds=/secrets/key/key.nk
            - --nats-ca=/secrets/key/site-ca.pem
            - --kubernetes=https://kubernetes.default.svc
          envFrom: [{configMapRef: {name: tidemark}}]
          livenessProbe: {httpGet: {path: /healthz, port: 9808}, initialDelaySeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 512Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: key, mountPath: /secrets/key, readOnly: true}
        - name: provisioner
          image: csi-provisioner
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=2m]
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 512Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: socket, mountPath: /csi}]
        # Volumes grow while they are in use, so the resizer need not watch all pods.
        - name: resizer
          image: csi-resizer
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=2m, --handle-volume-inuse-error=false]
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 512Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: socket, mountPath: /csi}]
        - name: snapshotter
          image: csi-snapshotter
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=2m]
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 512Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: socket, mountPath: /csi}]
        - name: probe
          image: livenessprobe
          args: [--csi-address=/csi/csi.sock, "--http-endpoint=:9808"]
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 512Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: socket, mountPath: /csi}]
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: key, secret: {secretName: tidemark-driver}}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: tidemark-controller
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: tidemark-controller
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch, update]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: tidemark-controller
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tidemark-controller}
subjects: [{kind: ServiceAccount, name: tidemark-controller, namespace: tidemark}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: tidemark-controller
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch, create, update, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: tidemark-controller
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: tidemark-controller}
subjects: [{kind: ServiceAccount, name: tidemark-controller, namespace: tidemark}]
