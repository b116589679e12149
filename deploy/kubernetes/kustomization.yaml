# A site of three nodes, a gateway at each node of the cluster, and the CSI driver. See docs/guides/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: tidemark
resources:
  - namespace.yaml
  - disks.yaml
  - site.yaml
  - setup.yaml
  - gateway.yaml
  - controller.yaml
  - node.yaml
  - classes.yaml

# Give each image a newName that begins with its registry. The last five are the CSI sidecars, which the Kubernetes
# project publishes in its own registry as sig-storage/NAME.
images:
  - {name: tidemark, newTag: latest}
  - {name: tidemark-csi, newTag: latest}
  - {name: csi-provisioner, newTag: v6.4.1}
  - {name: csi-resizer, newTag: v2.3.1}
  - {name: csi-snapshotter, newTag: v8.7.1}
  - {name: csi-node-driver-registrar, newTag: v2.18.1}
  - {name: livenessprobe, newTag: v2.20.1}

configMapGenerator:
  - name: tidemark
    literals:
      # The site's name. It cannot change later, and sites that mirror each other need different ones.
      - SITE=east
      # Clients and peers reach the site's nodes as tidemark-0.DOMAIN, tidemark-1.DOMAIN and tidemark-2.DOMAIN.
      - DOMAIN=tidemark.tidemark.svc
      # The pool for storage classes that name none.
      - POOL=kubernetes
