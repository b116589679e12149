apiVersion: v1
kind: Service
metadata:
  name: tidemark
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others by their names.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: tidemark-site}
  ports:
    - {name: nats, port: 4222}
    - {name: cluster, port: 6222}
    - {name: http, port: 8080}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tidemark
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: tidemark-site}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tidemark
spec:
  serviceName: tidemark
  replicas: 3
  # The first start waits for all three.
  podManagementPolicy: Parallel
  # A node that is ready may still be catching up, so an update waits before it stops the next.
  minReadySeconds: 60
  selector:
    matchLabels: {app.kubernetes.io/name: tidemark-site}
  template:
    metadata:
      labels: {app.kubernetes.io/name: tidemark-site}
    spec:
      priorityClassName: system-cluster-critical
      automountServiceAccountToken: false
      # Otherwise each service of the namespace would add variables, which may look like settings.
      enableServiceLinks: false
      # More than serve allows its parts to stop.
      terminationGracePeriodSeconds: 210
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: tidemark-site}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: site
          image: tidemark
          args:
            - serve
            - --data=/data/site
            - --site=$(SITE)
            - --node=$(POD_NAME)
            - --listen=0.0.0.0:4222
            - --advertise=tls://$(POD_NAME).$(DOMAIN):4222
            - --cluster-listen=[$(POD_IP)]:6222
            - --cluster-join=tidemark-0.tidemark:6222,tidemark-1.tidemark:6222,tidemark-2.tidemark:6222
            - --cluster-secret-file=/secrets/cluster/cluster.secret
            - --http=0.0.0.0:8080
            - --http-token-file=/secrets/http/http.token
          envFrom: [{configMapRef: {name: tidemark}}]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          ports:
            - {name: nats, containerPort: 4222}
            - {name: cluster, containerPort: 6222}
            - {name: http, containerPort: 8080}
          # After a crash, NATS checks its files before anything answers.
          startupProbe: {httpGet: {path: /healthz, port: http}, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 720}
          livenessProbe: {httpGet: {path: /healthz, port: http}, timeoutSeconds: 5, failureThreshold: 12}
          readinessProbe: {httpGet: {path: /readyz, port: http}, timeoutSeconds: 5}
          # The process sizes its buffers by the limit. It has no limit on CPU, because a throttled node looks dead.
          resources:
            requests: {cpu: 500m, memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: cluster, mountPath: /secrets/cluster, readOnly: true}
            - {name: http, mountPath: /secrets/http, readOnly: true}
      volumes:
        - {name: cluster, secret: {secretName: tidemark-cluster}}
        - {name: http, secret: {secretName: tidemark-http}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        storageClassName: tidemark-disks
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
