# The driver at each node. It maps and mounts, and has no part in the data path, so it can be restarted at any time.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: tidemark-node
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: tidemark-node}
  template:
    metadata:
      labels: {app.kubernetes.io/name: tidemark-node}
    spec:
      serviceAccountName: tidemark-node
      priorityClassName: system-node-critical
      enableServiceLinks: false
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      securityContext: {runAsUser: 0, runAsGroup: 0}
      containers:
        - name: driver
          image: tidemark-csi
          args:
            - node
            - --socket=/csi/csi.sock
            - --node=$(NODE_NAME)
            - --devices=/run/tidemark-kubernetes/devices.sock
            - "--gateway-prefix=kubernetes:$(SITE):"
            - --nats-url=tls://tidemark-0.$(DOMAIN):4222,tls://tidemark-1.$(DOMAIN):4222,tls://tidemark-2.$(DOMAIN):4222
            - --creds=/secrets/key/key.nk
            - --nats-ca=/secrets/key/site-ca.pem
            - --kubernetes=https://kubernetes.default.svc
          envFrom: [{configMapRef: {name: tidemark}}]
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          livenessProbe: {httpGet: {path: /healthz, port: 9808}, initialDelaySeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          # The limit leaves room for checking a large file system.
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 1Gi}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
            - {name: dev, mountPath: /dev}
            - {name: run, mountPath: /run/tidemark-kubernetes}
            - {name: key, mountPath: /secrets/key, readOnly: true}
        - name: registrar
          image: csi-node-driver-registrar
          args: [--csi-address=/csi/csi.sock, --kubelet-registration-path=/var/lib/kubelet/plugins/csi.tidemark/csi.sock]
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 128Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: registration, mountPath: /registration}
        - name: probe
          image: livenessprobe
          args: [--csi-address=/csi/csi.sock, "--http-endpoint=:9808"]
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 128Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: socket, mountPath: /csi}]
      volumes:
        - {name: socket, hostPath: {path: /var/lib/kubelet/plugins/csi.tidemark, type: DirectoryOrCreate}}
        - {name: registration, hostPath: {path: /var/lib/kubelet/plugins_registry, type: Directory}}
        - {name: kubelet, hostPath: {path: /var/lib/kubelet, type: Directory}}
        - {name: dev, hostPath: {path: /dev, type: Directory}}
        - {name: run, hostPath: {path: /run/tidemark-kubernetes, type: DirectoryOrCreate}}
        - {name: key, secret: {secretName: tidemark-driver}}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: tidemark-node
---
# To learn whether the node that holds a volume is deleted or out of service.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: tidemark-node
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: tidemark-node
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: tidemark-node}
subjects: [{kind: ServiceAccount, name: tidemark-node, namespace: tidemark}]
