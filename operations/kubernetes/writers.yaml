# Two writer processes in two zones: one has the volume, the other one stands by.
apiVersion: v1
kind: Service
metadata:
  name: quorate-writers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: quorate-writer }
  ports: [{ name: quorate, port: 7000 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate-writers
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: quorate-writer } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate-writer
spec:
  serviceName: quorate-writers
  replicas: 2
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: quorate-writer } }
  template:
    metadata:
      labels: { app: quorate-writer }
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: topology.kubernetes.io/zone
              labelSelector: { matchLabels: { app: quorate-writer } }
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7000
        runAsGroup: 7000
        fsGroup: 7000
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: writer
          image: quorate
          args: [writer, --config, /var/lib/quorate/writer.toml, --log-format, json]
          ports: [{ name: quorate, containerPort: 7000 }]
          # One that stands by listens too, and tells clients so: they go on to the other one.
          readinessProbe: { tcpSocket: { port: quorate } }
          livenessProbe: { tcpSocket: { port: quorate }, periodSeconds: 20, failureThreshold: 6 }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            # Beside its configuration it keeps where segments are that have joined since. If that is
            # lost, the others tell it. It also counts its recent openings of the volume there, so its
            # back-off holds across container restarts.
            - { name: learnt, mountPath: /var/lib/quorate }
            - { name: configuration, mountPath: /var/lib/quorate/writer.toml, subPath: writer.toml }
            - { name: certificates, mountPath: /etc/quorate/certificates }
      volumes:
        - name: learnt
          emptyDir: {}
        - name: configuration
          configMap: { name: quorate }
        - name: certificates
          secret: { secretName: quorate-writer }
