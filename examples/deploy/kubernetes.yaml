# Three voters, and a web app whose pods are workers: kubectl apply -f examples/deploy/kubernetes.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: orders
data:
  pydrm.toml: |
    [pydrm]
    cluster = "orders"
    bind = "0.0.0.0:7001"
    admin = "127.0.0.1:8001"
    probes_bind = "0.0.0.0:8002"
    data_dir = "/var/lib/orders/data"
    # The NetworkPolicy below lets only these pods in. For TLS see docs/deploying.md.
    insecure = true

    [pydrm.peers]
    orders-0 = "orders-0.orders:7001"
    orders-1 = "orders-1.orders:7001"
    orders-2 = "orders-2.orders:7001"

    [[pydrm.resources]]
    id = "btc"
    kind = "websocket"
    url = "wss://example.com/btc"
    on_message = "trades"
---
# Gives each voter its name, orders-0.orders.
apiVersion: v1
kind: Service
metadata:
  name: orders
spec:
  clusterIP: None
  # A voter is ready when it has found the others. So they must find each other before.
  publishNotReadyAddresses: true
  selector:
    app: orders
    part: voter
  ports:
    - name: peers
      port: 7001
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: orders
spec:
  replicas: 3
  serviceName: orders
  # One after the other, the first pod would wait for ever for the second one.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: orders
      part: voter
  template:
    metadata:
      labels:
        app: orders
        part: voter
    spec:
      # More than drain_timeout: the node hands over first.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: orders
              part: voter
      containers:
        - name: node
          image: orders
          command: ["pydrm", "run", "--app", "callbacks:set_up"]
          env:
            - name: PYDRM_CONFIG
              value: /etc/orders/pydrm.toml
            - name: PYDRM_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          ports:
            - name: peers
              containerPort: 7001
            - name: probes
              containerPort: 8002
          # Red when the node has ended.
          livenessProbe:
            httpGet:
              path: /livez
              port: probes
            periodSeconds: 10
            timeoutSeconds: 5
          # Red until the node has joined. So a rollout waits for each pod, and two are never missing.
          readinessProbe:
            httpGet:
              path: /readyz
              port: probes
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 100m
              memory: 128Mi
          volumeMounts:
            - name: data
              mountPath: /var/lib/orders
            - name: config
              mountPath: /etc/orders
      volumes:
        - name: config
          configMap:
            name: orders
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
---
# Drained machines take one voter at a time with them.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: orders
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: orders
      part: voter
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders-web
spec:
  replicas: 2
  selector:
    matchLabels:
      app: orders
      part: web
  template:
    metadata:
      labels:
        app: orders
        part: web
    spec:
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
      containers:
        - name: web
          image: orders
          command: ["uvicorn", "web:app", "--host", "0.0.0.0", "--port", "8000"]
          env:
            - name: PYDRM_CONFIG
              value: /etc/orders/pydrm.toml
            - name: PYDRM_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: PYDRM_ROLE
              value: worker
          ports:
            - name: http
              containerPort: 8000
            - name: probes
              containerPort: 8002
          livenessProbe:
            httpGet:
              path: /livez
              port: probes
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /readyz
              port: probes
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 100m
              memory: 128Mi
          volumeMounts:
            - name: config
              mountPath: /etc/orders
      volumes:
        - name: config
          configMap:
            name: orders
---
apiVersion: v1
kind: Service
metadata:
  name: orders-web
spec:
  selector:
    app: orders
    part: web
  ports:
    - name: http
      port: 80
      targetPort: http
---
# Strangers reach the web app, but not the nodes.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: orders
spec:
  podSelector:
    matchLabels:
      app: orders
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app: orders
      ports:
        - port: 7001
        - port: 8002
    - ports:
        - port: 8000
