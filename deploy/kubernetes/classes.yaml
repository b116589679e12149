apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.tidemark
spec:
  # The site's right to write, and not an attacher, keeps a volume at one node.
  attachRequired: false
  podInfoOnMount: false
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: tidemark
provisioner: csi.tidemark
allowVolumeExpansion: true
reclaimPolicy: Delete
volumeBindingMode: Immediate
parameters:
  csi.storage.k8s.io/fstype: ext4
---
# It needs the snapshot controller and its resource definitions in the cluster.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: tidemark
driver: csi.tidemark
deletionPolicy: Delete
