# Three servers. docs/containers.md says how to apply this, with TLS too: lines that begin with #tls are for that.
apiVersion: v1
kind: Service
metadata:
  name: tensorhold
  labels: {app.kubernetes.io/name: tensorhold}
spec: # for clients: a server that is ready; they learn the others' names from it
  selector: {app.kubernetes.io/name: tensorhold}
  ports: [{name: api, port: 7070, targetPort: api}]
---
apiVersion: v1
kind: Service
metadata:
  name: tensorhold-servers
  labels: {app.kubernetes.io/name: tensorhold}
spec: # a name for each server, which the others need before it is ready
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: tensorhold}
  ports:
    - {name: api, port: 7070}
    - {name: raft, port: 7071}
    - {name: metrics, port: 7072}
---
# Whoever reaches the Raft port can change the log, whatever access control says: only pods with the servers' label do, and
# their nodes. Cilium ignores the labels that a StatefulSet adds, so those can't narrow it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: tensorhold
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: tensorhold}
  ingress:
    # Some network plugins ignore endPort: no range ends with a port that the servers need.
    - ports: [{port: 1, endPort: 7069}, {port: 7070}, {port: 7072, endPort: 65535}]
      from: # policies add up: no other one can take away what this allows
        - podSelector: {} # of this namespace
        - namespaceSelector:
            matchLabels: {tensorhold-clients: "true"}
    - ports: [{port: 7071}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: tensorhold}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tensorhold
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: tensorhold}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tensorhold
  labels: {app.kubernetes.io/name: tensorhold}
spec:
  replicas: 3
  serviceName: tensorhold-servers
  podManagementPolicy: Parallel # the first server creates the cluster once all have said that they have no data
  minReadySeconds: 15
  selector:
    matchLabels: {app.kubernetes.io/name: tensorhold}
  template:
    metadata:
      labels: {app.kubernetes.io/name: tensorhold}
    spec:
      terminationGracePeriodSeconds: 180 # every shard is flushed first
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7070
        runAsGroup: 7070
        fsGroup: 7070
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway # DoNotSchedule, and minDomains as replicas: never two servers on one node
          labelSelector:
            matchLabels: {app.kubernetes.io/name: tensorhold}
      containers:
        - name: server
          image: tensorhold
          ports:
            - {name: api, containerPort: 7070}
            - {name: raft, containerPort: 7071}
            - {name: metrics, containerPort: 7072}
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: TENSORHOLD_ADVERTISE
              value: $(POD).tensorhold-servers.$(NAMESPACE).svc:7070
            - name: TENSORHOLD_SERVERS
              value: >-
                tensorhold-0.tensorhold-servers.$(NAMESPACE).svc:7070,
                tensorhold-1.tensorhold-servers.$(NAMESPACE).svc:7070,
                tensorhold-2.tensorhold-servers.$(NAMESPACE).svc:7070
            - name: TENSORHOLD_DATA_DIR # not the volume itself, which belongs to root
              value: /var/lib/tensorhold/data
            - name: TENSORHOLD_MEMORY_BUDGET # resources.limits.memory is 1 GiB more
              value: 2GiB
            - name: TENSORHOLD_TOKEN # an operator's, for servers that join a cluster with access control
              valueFrom:
                secretKeyRef: {name: tensorhold-operator, key: token, optional: true}
            #tls - {name: TENSORHOLD_TLS_CERTIFICATE, value: /etc/tensorhold/tls/tls.crt}
            #tls - {name: TENSORHOLD_TLS_KEY, value: /etc/tensorhold/tls/tls.key}
            #tls - {name: TENSORHOLD_TLS_CA, value: /etc/tensorhold/tls/ca.crt}
          resources:
            requests: {cpu: "1", memory: 3Gi}
            limits: {memory: 3Gi}
          startupProbe: # 10 minutes to find the others and read the log; then the container is started again
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tensorhold}
            - {name: tmp, mountPath: /tmp}
            #tls - {name: tls, mountPath: /etc/tensorhold/tls, readOnly: true}
      volumes:
        - name: tmp
          emptyDir: {}
        #tls - {name: tls, secret: {secretName: tensorhold-tls, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec: # twice the models with their optimizer state, and the log
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
