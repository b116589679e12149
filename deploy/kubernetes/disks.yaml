# The site's disks: the folder /var/lib/tidemark-site at the three nodes with the labels tidemark/disk=0, 1 and 2.
# The sizes only match the claims to the volumes: a site uses the space that its file system has.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: tidemark-disks
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
reclaimPolicy: Retain
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: tidemark-disk-0
spec:
  storageClassName: tidemark-disks
  claimRef: {namespace: tidemark, name: data-tidemark-0}
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  local: {path: /var/lib/tidemark-site}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{key: tidemark/disk, operator: In, values: ["0"]}]
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: tidemark-disk-1
spec:
  storageClassName: tidemark-disks
  claimRef: {namespace: tidemark, name: data-tidemark-1}
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  local: {path: /var/lib/tidemark-site}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{key: tidemark/disk, operator: In, values: ["1"]}]
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: tidemark-disk-2
spec:
  storageClassName: tidemark-disks
  claimRef: {namespace: tidemark, name: data-tidemark-2}
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  local: {path: /var/lib/tidemark-site}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{key: tidemark/disk, operator: In, values: ["2"]}]
