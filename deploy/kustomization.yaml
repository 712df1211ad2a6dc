# The base for an overlay that runs "confman sync" in one Kubernetes namespace; see docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - sync.yaml
