# kafbat UI, to browse the topics, records and groups of the cluster in cluster-secured.yaml. It can change nothing.
# See docs/kubernetes/ecosystem.md.
apiVersion: chronik.io/v1alpha1
kind: ChronikUser
metadata:
  name: kafbat-ui
spec:
  clusterRef:
    name: secured
  authentication:
    type: scram-sha-512
  acls:
    - resource: {type: topic, name: "*"}
      operations: [Read, DescribeConfigs]
    # The UI reads records without joining a group. This right is for showing the lag of others.
    - resource: {type: group, name: "*"}
      operations: [Describe]
    - resource: {type: cluster}
      operations: [Describe, DescribeConfigs]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kafbat-ui
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: kafbat-ui}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kafbat-ui}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        # The image gives its user by name, from which the kubelet cannot tell that it is not root.
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: ui
          image: ghcr.io/kafbat/kafka-ui:v1.5.0
          env:
            - {name: KAFKA_CLUSTERS_0_NAME, value: secured}
            - {name: KAFKA_CLUSTERS_0_READONLY, value: "true"}
            - name: KAFKA_CLUSTERS_0_BOOTSTRAPSERVERS
              valueFrom: {secretKeyRef: {name: kafbat-ui, key: bootstrap.servers}}
            - name: KAFKA_CLUSTERS_0_PROPERTIES_SECURITY_PROTOCOL
              valueFrom: {secretKeyRef: {name: kafbat-ui, key: security.protocol}}
            - name: KAFKA_CLUSTERS_0_PROPERTIES_SASL_MECHANISM
              valueFrom: {secretKeyRef: {name: kafbat-ui, key: sasl.mechanism}}
            - name: KAFKA_CLUSTERS_0_PROPERTIES_SASL_JAAS_CONFIG
              valueFrom: {secretKeyRef: {name: kafbat-ui, key: sasl.jaas.config}}
            - {name: KAFKA_CLUSTERS_0_PROPERTIES_SSL_TRUSTSTORE_TYPE, value: PEM}
            - {name: KAFKA_CLUSTERS_0_PROPERTIES_SSL_TRUSTSTORE_LOCATION, value: /etc/kafka/ca.crt}
            # Otherwise, the UI asks GitHub for new releases.
            - {name: GITHUB_RELEASE_INFO_ENABLED, value: "false"}
            - {name: JAVA_OPTS, value: "-XX:MaxRAMPercentage=60"}
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            httpGet: {path: /actuator/health, port: http}
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: trust, mountPath: /etc/kafka, readOnly: true}
            # Java unpacks the compression libraries here.
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: trust
          secret:
            secretName: kafbat-ui
            items: [{key: ca.crt, path: ca.crt}]
        - {name: tmp, emptyDir: {}}
---
# The UI has no login here, so no pod may connect to it. `kubectl port-forward` still works.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kafbat-ui
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: kafbat-ui}
  policyTypes: [Ingress]
