# A cluster that admits only its users, over TLS, and lets them do what their ACLs allow. The operator issues and renews
# the certificates. See docs/kubernetes/security.md.
apiVersion: chronik.io/v1alpha1
kind: ChronikCluster
metadata:
  name: secured
spec:
  pools:
    - name: main
      replicas: 3
      # Lets brokers share a node if there are fewer than three. Remove this line in production.
      antiAffinity: Preferred
      storage:
        size: 10Gi
  listeners:
    - name: passwords
      port: 9092
      tls: {}
      authentication:
        type: scram-sha-512
    - name: certificates
      port: 9093
      tls: {}
      authentication:
        type: tls
  authorization:
    type: acl
    superUsers: ["User:admin"]
