# The data path of each node: its gateway, and the helpers of its devices. Deleting this pod breaks every volume at its
# node, so Kubernetes never replaces it by itself. Drain the node first.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: tidemark-gateway
spec:
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app.kubernetes.io/name: tidemark-gateway}
  template:
    metadata:
      labels: {app.kubernetes.io/name: tidemark-gateway}
    spec:
      priorityClassName: system-node-critical
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Older kernels offer their NBD client only in the host's network namespace.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 60
      securityContext: {runAsUser: 0, runAsGroup: 0}
      containers:
        # A restart of this container is a pause for the pods.
        - name: gateway
          image: tidemark
          args:
            - gateway
            - --data=/var/lib/tidemark-kubernetes
            - --nbd=unix:/run/tidemark-kubernetes/nbd.sock
            - --name=kubernetes:$(SITE):$(NODE_NAME)
            - --nats-url=tls://tidemark-0.$(DOMAIN):4222,tls://tidemark-1.$(DOMAIN):4222,tls://tidemark-2.$(DOMAIN):4222
            - --creds=/secrets/key/key.nk
            - --nats-ca=/secrets/key/site-ca.pem
            - --http=0.0.0.0:9811
            - --http-token-file=/secrets/http/http.token
          envFrom: [{configMapRef: {name: tidemark}}]
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          ports:
            - {name: http, containerPort: 9811}
          startupProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 120}
          livenessProbe: {httpGet: {path: /healthz, port: http}, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: http}, timeoutSeconds: 5}
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 2Gi}
          # SYS_RESOURCE lets it tell the kernel that writeback depends on it.
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [SYS_RESOURCE]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tidemark-kubernetes}
            - {name: run, mountPath: /run/tidemark-kubernetes}
            - {name: key, mountPath: /secrets/key, readOnly: true}
            - {name: http, mountPath: /secrets/http, readOnly: true}
        # The helpers end with this container, so it has neither a liveness probe nor a limit that could kill it.
        - name: devices
          image: tidemark
          args:
            - map
            - serve
            - --socket=/run/tidemark-kubernetes/devices.sock
            - --gateway=/run/tidemark-kubernetes/nbd.sock
            - --state=/run/tidemark-kubernetes/devices
            - --links=/run/tidemark-kubernetes/links
          resources:
            requests: {cpu: 100m, memory: 128Mi}
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          volumeMounts:
            - {name: dev, mountPath: /dev}
            - {name: run, mountPath: /run/tidemark-kubernetes}
      volumes:
        - {name: data, hostPath: {path: /var/lib/tidemark-kubernetes, type: DirectoryOrCreate}}
        - {name: run, hostPath: {path: /run/tidemark-kubernetes, type: DirectoryOrCreate}}
        - {name: dev, hostPath: {path: /dev, type: Directory}}
        - {name: key, secret: {secretName: tidemark-gateway}}
        - {name: http, secret: {secretName: tidemark-http}}
