# A highly available three-node cluster that tolerates the loss of one node: see docs/using/containers.md.
#   ./certificates.sh NAMESPACE && kubectl apply --namespace NAMESPACE --kustomize .
# After each later change, apply again and run ./rollout.sh NAMESPACE.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - nodes.yaml
  - services.yaml

configMapGenerator:
  # Editing the file changes the ConfigMap's name, so that rollout.sh sees the pods as outdated.
  - name: mainstay
    files:
      - mainstay.toml

images:
  # Set these to the registry path and version of the image that you pushed.
  - name: mainstay
    newName: mainstay
    newTag: latest
