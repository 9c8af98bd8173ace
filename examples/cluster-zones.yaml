# Three controllers and six brokers on nine nodes in three zones, with load balancers for clients outside Kubernetes.
# The zone of a broker is its rack, so the three replicas of a partition are in three zones.
apiVersion: chronik.io/v1alpha1
kind: ChronikCluster
metadata:
  name: zones
spec:
  pools:
    # They vote in the metadata quorum, and hold no partitions.
    - name: controllers
      roles: [controller]
      replicas: 3
      storage:
        size: 10Gi
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
    - name: data
      roles: [broker]
      # Leaves the other pool room to grow.
      firstBrokerId: 100
      replicas: 6
      resources:
        requests:
          cpu: "2"
          memory: 4Gi
        limits:
          memory: 8Gi
      storage:
        size: 500Gi
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
  listeners:
    - name: internal
      port: 9092
      type: internal
    # One load balancer for bootstrapping, and one for each broker.
    - name: external
      port: 9094
      type: loadbalancer
      # There is no authentication: admit trusted networks only, and add your provider's annotation for internal load
      # balancers below.
      loadBalancerSourceRanges: [10.0.0.0/8]
      # Replace the names; ExternalDNS publishes them. Without hostTemplate, brokers advertise the addresses of their load
      # balancers.
      hostTemplate: kafka-{brokerId}.example.com
      bootstrapAnnotations:
        external-dns.alpha.kubernetes.io/hostname: kafka.example.com
      brokerAnnotations:
        external-dns.alpha.kubernetes.io/hostname: kafka-{brokerId}.example.com
  rollout:
    # Changes that need a restart wait for these times, in UTC.
    maintenanceWindows:
      - days: [Tue, Wed, Thu]
        start: "22:00"
        end: "04:00"
