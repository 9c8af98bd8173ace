apiVersion: v1
kind: ConfigMap
data:
  broker.yaml: |
    authorizer.class.name: org.apache.kafka.metadata.authorizer.StandardAuthorizer
    chronik.admin.listen: 0.0.0.0:9644
    chronik.admin.token.file: /etc/chronik/admin/token
    chronik.cluster.id: AAAAAAAAAAAAAAAAAAAAAA
    chronik.data.dir: /var/lib/chronik/data
    chronik.placement.dir: /etc/chronik/placement
    chronik.shutdown.timeout.ms: '60000'
    chronik.wal.engine: auto
    inter.broker.listener.name: INTERNAL
    listener.name.admin.ssl.keystore.location: /etc/chronik/certificates/admin.pem
    listener.name.internal.sasl.enabled.mechanisms: SCRAM-SHA-512
    listener.name.internal.ssl.keystore.location: /etc/chronik/certificates/listener-internal.pem
    listener.name.operator.ssl.client.auth: required
    listener.name.operator.ssl.keystore.location: /etc/chronik/certificates/peer.pem
    listener.name.operator.ssl.principal.mapping.rules: RULE:^CN=operator$/chronik:operator/
    listener.name.operator.ssl.truststore.location: /etc/chronik/certificates/cluster-ca.crt
    listener.name.outside.ssl.client.auth: required
    listener.name.outside.ssl.keystore.location: /etc/chronik/certificates/listener-outside.pem
    listener.name.outside.ssl.truststore.location: /etc/chronik/certificates/clients-ca.crt
    listener.name.peer.ssl.keystore.location: /etc/chronik/certificates/peer.pem
    listener.name.peer.ssl.truststore.location: /etc/chronik/certificates/cluster-ca.crt
    listener.name.tokens.sasl.enabled.mechanisms: OAUTHBEARER
    listener.name.tokens.sasl.jaas.config: org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required ssl.truststore.location="/etc/chronik/certificates/issuer-tokens.crt";
    listener.name.tokens.sasl.oauthbearer.expected.audience: kafka
    listener.name.tokens.sasl.oauthbearer.expected.issuer: https://login.example.org
    listener.name.tokens.sasl.oauthbearer.jwks.endpoint.url: https://login.example.org/keys
    listener.name.tokens.sasl.oauthbearer.sub.claim.name: sub
    listener.name.tokens.ssl.keystore.location: /etc/chronik/certificates/listener-tokens.pem
    listener.security.protocol.map: INTERNAL:SASL_SSL,OUTSIDE:SSL,TOKENS:SASL_SSL,OPERATOR:SSL
    listeners: INTERNAL://0.0.0.0:9092,OUTSIDE://0.0.0.0:9094,TOKENS://0.0.0.0:9095,OPERATOR://0.0.0.0:9646
    super.users: User:chronik:operator;User:admin
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: demo
    app.kubernetes.io/managed-by: chronik-operator
    app.kubernetes.io/name: chronik
    chronik.io/cluster: demo
  name: demo-config
  namespace: shop
  ownerReferences:
  - apiVersion: chronik.io/v1alpha1
    controller: true
    kind: ChronikCluster
    name: demo
    uid: 11111111-2222-3333-4444-555555555555
