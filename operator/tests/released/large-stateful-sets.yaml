- apiVersion: apps/v1
  kind: StatefulSet
  metadata:
    labels:
      app.kubernetes.io/component: broker
      app.kubernetes.io/instance: demo
      app.kubernetes.io/managed-by: chronik-operator
      app.kubernetes.io/name: chronik
      chronik.io/cluster: demo
      chronik.io/pool: nvme
    name: demo-nvme
    namespace: shop
    ownerReferences:
    - apiVersion: chronik.io/v1alpha1
      controller: true
      kind: ChronikCluster
      name: demo
      uid: 11111111-2222-3333-4444-555555555555
  spec:
    ordinals:
      start: 10
    persistentVolumeClaimRetentionPolicy:
      whenDeleted: Delete
      whenScaled: Retain
    podManagementPolicy: Parallel
    replicas: 1
    selector:
      matchLabels:
        app.kubernetes.io/instance: demo
        app.kubernetes.io/name: chronik
        chronik.io/cluster: demo
        chronik.io/pool: nvme
    serviceName: demo-brokers
    template:
      metadata:
        annotations:
          chronik.io/config-hash: 558e047fb505813c
          chronik.io/image: registry.example.org/chronik:1
          chronik.io/service-account-hash: 08f44b07b5901a25
          chronik.io/spec-hash: a3f61e8b5051961f
          chronik.io/template-version: '7'
          kubectl.kubernetes.io/default-container: broker
          note: x
        labels:
          app.kubernetes.io/component: broker
          app.kubernetes.io/instance: demo
          app.kubernetes.io/managed-by: chronik-operator
          app.kubernetes.io/name: chronik
          chronik.io/cluster: demo
          chronik.io/pool: nvme
          team: orders
      spec:
        affinity:
          podAntiAffinity:
            requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: demo
                  app.kubernetes.io/name: chronik
                  chronik.io/cluster: demo
              topologyKey: kubernetes.io/hostname
        automountServiceAccountToken: false
        containers:
        - command:
          - chronik
          - broker
          - --config
          - /etc/chronik/config/broker.yaml
          env:
          - name: CHRONIK_BROKER_ID
            valueFrom:
              fieldRef:
                fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
          - name: CHRONIK_PLACEMENT_NODE
            valueFrom:
              fieldRef:
                fieldPath: spec.nodeName
          - name: CHRONIK_WAL_DIR
            value: /var/lib/chronik-wal/wal
          - name: CHRONIK_ADMIN_TOKEN_FILE
            value: /etc/chronik/admin/token
          - name: CHRONIK_PEER_LISTENER
            value: 0.0.0.0:9645
          - name: CHRONIK_PEER_ADVERTISED
            value: demo-nvme-$(CHRONIK_BROKER_ID).demo-brokers.shop.svc.cluster.local:9645
          image: registry.example.org/chronik:1
          imagePullPolicy: Always
          livenessProbe:
            failureThreshold: 6
            httpGet:
              path: /livez
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
          name: broker
          ports:
          - containerPort: 9092
            name: internal
            protocol: TCP
          - containerPort: 9094
            name: outside
            protocol: TCP
          - containerPort: 9644
            name: admin
            protocol: TCP
          - containerPort: 9645
            protocol: TCP
          readinessProbe:
            failureThreshold: 3
            httpGet:
              path: /readyz?wait
              port: admin
            periodSeconds: 1
            timeoutSeconds: 2
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
            runAsNonRoot: true
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
          - mountPath: /var/lib/chronik
            name: data
          - mountPath: /var/lib/chronik-wal
            name: wal
          - mountPath: /etc/chronik/config
            name: config
            readOnly: true
          - mountPath: /etc/chronik/admin
            name: admin
            readOnly: true
          - mountPath: /etc/chronik/placement
            name: placement
            readOnly: true
          - mountPath: /etc/chronik/link-sources
            name: chronik-link-sources
            readOnly: true
        enableServiceLinks: false
        imagePullSecrets:
        - name: pull
        nodeSelector:
          disk: nvme
        priorityClassName: high
        securityContext:
          fsGroup: 10001
          fsGroupChangePolicy: OnRootMismatch
          runAsGroup: 10001
          runAsNonRoot: true
          runAsUser: 10001
          seccompProfile:
            localhostProfile: chronik/io-uring.json
            type: Localhost
        serviceAccountName: demo-brokers
        terminationGracePeriodSeconds: 300
        tolerations:
        - key: chronik
          operator: Exists
        volumes:
        - configMap:
            items:
            - key: broker.yaml
              path: broker.yaml
            name: demo-config
          name: config
        - name: admin
          secret:
            items:
            - key: token
              path: token
            secretName: demo-admin-token
        - downwardAPI:
            items:
            - fieldRef:
                fieldPath: metadata.annotations['chronik.io/advertised-listeners']
              path: advertised-listeners
            - fieldRef:
                fieldPath: metadata.annotations['chronik.io/rack']
              path: rack
            - fieldRef:
                fieldPath: metadata.annotations['chronik.io/bootstrap']
              path: bootstrap
            - fieldRef:
                fieldPath: metadata.annotations['chronik.io/expected-brokers']
              path: expected-brokers
            - fieldRef:
                fieldPath: metadata.annotations['chronik.io/peers']
              path: peers
          name: placement
        - name: chronik-link-sources
          secret:
            optional: true
            secretName: demo-link-sources
    updateStrategy:
      type: OnDelete
    volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        annotations:
          argocd.argoproj.io/compare-options: IgnoreExtraneous
          argocd.argoproj.io/sync-options: Prune=false,Delete=false
          chronik.io/cluster-id: AAAAAAAAAAAAAAAAAAAAAA
        labels:
          app.kubernetes.io/component: broker
          app.kubernetes.io/instance: demo
          app.kubernetes.io/managed-by: chronik-operator
          app.kubernetes.io/name: chronik
          chronik.io/cluster: demo
          chronik.io/pool: nvme
        name: data
      spec:
        accessModes:
        - ReadWriteOnce
        resources:
          requests:
            storage: 100Gi
        storageClassName: local
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        annotations:
          argocd.argoproj.io/compare-options: IgnoreExtraneous
          argocd.argoproj.io/sync-options: Prune=false,Delete=false
          chronik.io/cluster-id: AAAAAAAAAAAAAAAAAAAAAA
        labels:
          app.kubernetes.io/component: broker
          app.kubernetes.io/instance: demo
          app.kubernetes.io/managed-by: chronik-operator
          app.kubernetes.io/name: chronik
          chronik.io/cluster: demo
          chronik.io/pool: nvme
        name: wal
      spec:
        accessModes:
        - ReadWriteOnce
        resources:
          requests:
            storage: 20Gi
        storageClassName: local-wal
