# Any number of nodes without a volume, which use the store of voters.yaml. Replace the command by your own program.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: quorate-web
spec:
  replicas: 2
  selector:
    matchLabels: {app: quorate-web}
  template:
    metadata:
      labels: {app: quorate-web}
    spec:
      terminationGracePeriodSeconds: 60
      securityContext: {runAsUser: 1000, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: web
          image: quorate:0.7.0
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          # The brackets suit both IPv4 and IPv6.
          args:
            - node
            - --name=web@[$(IP)]:9101
            - --cluster=app@quorate-0.quorate:9101,app@quorate-1.quorate:9101,app@quorate-2.quorate:9101
            - --metrics=[$(IP)]:9102
            - --grace-s=30
          env:
            - name: IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: QUORATE_COOKIE
              valueFrom: {secretKeyRef: {name: quorate, key: cookie}}
            - name: QUORATE_NODE
              value: "[$(IP)]:9101"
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
