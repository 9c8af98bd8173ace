pools:
  - {name: main, replicas: 3, storage: {size: 10Gi}}
listeners:
  - {name: internal, port: 9092, tls: {}, authentication: {type: scram-sha-512}}
  - {name: outside, port: 9094, type: nodeport, tls: {extraNames: [kafka.example.org]}, authentication: {type: tls}}
  - name: tokens
    port: 9095
    tls: {secretName: kafka-tls}
    authentication:
      type: oauth
      oauth: {issuer: "https://login.example.org", audience: kafka, jwksUrl: "https://login.example.org/keys", caSecretName: login-ca}
authorization:
  superUsers: ["User:admin"]
