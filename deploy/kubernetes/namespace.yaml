apiVersion: v1
kind: Namespace
metadata:
  name: tidemark
  labels:
    # The pods that map and mount devices are privileged.
    pod-security.kubernetes.io/enforce: privileged
