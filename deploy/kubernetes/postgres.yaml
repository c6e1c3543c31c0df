# Nodes whose store is in PostgreSQL: no voters, and no volumes. Use it instead of the other two files.
# Make the secret first, and add --export or replace the command by your own program:
#   kubectl create secret generic quorate --from-literal=store=postgresql://USER:PASSWORD@HOST/DATABASE \
#     --from-literal=cookie=$(openssl rand -hex 32)
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate-app
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: quorate-app}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: quorate-app
spec:
  replicas: 2
  # Each new node starts before an old one drains, so each singleton moves once.
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app: quorate-app}
  template:
    metadata:
      labels: {app: quorate-app}
    spec:
      terminationGracePeriodSeconds: 60
      securityContext: {runAsUser: 1000, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      # These nodes need no majority, so they may share a machine if there is no other.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: quorate-app}
      containers:
        - name: quorate
          image: quorate:0.7.0
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          # The brackets suit both IPv4 and IPv6.
          args:
            - node
            - --name=app@[$(IP)]:9101
            - --metrics=[$(IP)]:9102
            # To outlast a restart or failover of the database too, add --lossless-store, but only if it loses no commit.
            # That is false for an asynchronous replica. See `quorate docs stores#outages-of-the-store`.
            - --grace-s=30
          env:
            - name: IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: QUORATE_STORE
              valueFrom: {secretKeyRef: {name: quorate, key: store}}
            - name: QUORATE_COOKIE
              valueFrom: {secretKeyRef: {name: quorate, key: cookie}}
            - {name: QUORATE_NODE, value: "[$(IP)]:9101"}
          ports:
            - {name: quorate, containerPort: 9101}
            - {name: metrics, containerPort: 9102}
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
