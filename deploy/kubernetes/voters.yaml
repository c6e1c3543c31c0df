# Three voters with a volume each. Make the secret first:
#   kubectl create secret generic quorate --from-literal=cookie=$(openssl rand -hex 32)
# After the first start, keep pods that lose their volumes from founding an empty cluster. Each reads this at its next start:
#   kubectl create configmap quorate --from-literal=join-only=true
apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  clusterIP: None
  # Nodes must find each other before they are ready: the first start needs all of them.
  # A draining node is not ready either, and the others must reach it to take its singletons over.
  publishNotReadyAddresses: true
  selector: {app: quorate}
  ports:
    - {name: quorate, port: 9101}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: quorate}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  serviceName: quorate
  replicas: 3
  # All pods start together, because none is ready before a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: quorate}
  template:
    metadata:
      labels: {app: quorate}
    spec:
      terminationGracePeriodSeconds: 60
      securityContext: {runAsUser: 1000, runAsNonRoot: true, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      # One voter per machine, so that the loss of a machine leaves a majority. To try this on a single machine, remove it.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: quorate}
      containers:
        - name: quorate
          image: quorate:0.7.0
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          # The brackets suit both IPv4 and IPv6.
          args:
            - node
            - --name=app@$(POD).quorate:9101
            - --listen-host=$(IP)
            - --voters=app@quorate-0.quorate:9101,app@quorate-1.quorate:9101,app@quorate-2.quorate:9101
            - --data-dir=/data
            - --metrics=[$(IP)]:9102
            - --grace-s=30
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: QUORATE_COOKIE
              valueFrom: {secretKeyRef: {name: quorate, key: cookie}}
            - name: QUORATE_JOIN_ONLY
              valueFrom: {configMapKeyRef: {name: quorate, key: join-only, optional: true}}
            - {name: QUORATE_NODE, value: "[$(IP)]:9101"}
          ports:
            - {name: quorate, containerPort: 9101}
            - {name: metrics, containerPort: 9102}
          volumeMounts:
            - {name: data, mountPath: /data}
          # Restart a pod only if its node cannot recover. A ready node is up to date and not draining; it need not lead.
          livenessProbe:
            exec: {command: [quorate, health, --live]}
            initialDelaySeconds: 30
            periodSeconds: 30
            timeoutSeconds: 10
          readinessProbe:
            exec: {command: [quorate, health]}
            periodSeconds: 10
            timeoutSeconds: 10
          resources:
            requests: {cpu: 100m, memory: 256Mi}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 2Gi}}
