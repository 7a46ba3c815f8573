# An NFSv4 server on a localsnap claim. docs/use/shared-files.md says how to fill in the clients and the image.
apiVersion: v1
kind: ConfigMap
metadata: {name: nfs}
data:
  ganesha.conf: |
    NFS_CORE_PARAM {
      Protocols = 4;
      Enable_UDP = false;
      Enable_NLM = false;
      Enable_RQUOTA = false;
      # The pod lacks CAP_SYS_RESOURCE, which PR_SET_IO_FLUSHER needs.
      Allow_Set_Io_Flusher_Fail = true;
    }
    NFSv4 {
      Minor_Versions = 1, 2;
      Only_Numeric_Owners = true;
      # The next server reads from the volume which clients may reclaim their locks.
      RecoveryBackend = fs;
      RecoveryRoot = /volume/recovery;
      # It waits that long for them, and continues as soon as all are back.
      Grace_Period = 90;
      # An idle client notices the new server only when it renews its lease.
      Lease_Lifetime = 30;
    }
    NFS_KRB5 { Active_krb5 = false; }
    EXPORT {
      Path = /volume/files;
      Pseudo = /files;
      Protocols = 4;
      FSAL { Name = VFS; }
      # These IDs are fixed, so that clients see the same file system on any node and device.
      Export_Id = 1;
      Filesystem_Id = 1.1;
      # NFS bypasses localsnap's authentication, so only the listed addresses have access.
      Access_Type = None;
      SecType = sys;
      CLIENT {
        Clients = CLIENTS;
        Protocols = 4;
        Access_Type = RW;
        Squash = No_Root_Squash;
      }
    }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: nfs}
spec:
  storageClassName: localsnap
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 10Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: nfs}
spec:
  selector: {app.kubernetes.io/name: nfs}
  ports: [{name: nfs, port: 2049}]
---
# A StatefulSet keeps the host name, by which clients recognize the server.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: nfs}
spec:
  replicas: 1
  serviceName: nfs
  selector: {matchLabels: {app.kubernetes.io/name: nfs}}
  template:
    metadata: {labels: {app.kubernetes.io/name: nfs}}
    spec:
      automountServiceAccountToken: false
      containers:
      - name: server
        image: localhost/nfs-ganesha
        imagePullPolicy: IfNotPresent
        command:
        - sh
        - -ec
        - |
          # Older versions return zeros to Linux 6.6 and later, or fail the listings of Linux 6.19 and later.
          oldest=9.14
          version=$(ganesha.nfsd -v | sed -n 's/.*Release = V//p')
          if ! printf '%s\n' $oldest "$version" | sort -CV; then
            echo "NFS-Ganesha ${version:-of unknown version} is too old and can destroy data: use $oldest or later, as deploy/nfs/Dockerfile does" >&2
            exit 1
          fi
          capabilities=$(sed -n 's/^CapEff:\s*/0x/p' /proc/self/status)
          if [ $((capabilities & 4)) = 0 ]; then
            echo "the server cannot open files: give its container the capability DAC_READ_SEARCH" >&2
            exit 1
          fi
          type=$(findmnt -n -o FSTYPE -T /volume | tail -n 1)
          if [ "$type" != ext4 ]; then
            echo "warning: the claim nfs has $type, so clients can lose their open files when this pod moves: use a claim with ext4" >&2
          fi
          mkdir -p /volume/recovery /run/dbus
          mkdir -p -m 1777 /volume/files
          [ -e /etc/mtab ] || ln -s /proc/mounts /etc/mtab
          dbus-daemon --system --nopidfile # for the readiness probe
          # With -x, the server exits if its configuration has an error.
          exec ganesha.nfsd -F -x -L STDOUT -p /run/ganesha.pid -f /config/ganesha.conf
        securityContext:
          capabilities: {add: [DAC_READ_SEARCH]} # to open files by their handles
        terminationMessagePolicy: FallbackToLogsOnError
        # The server listens even without its export. The probe does no I/O, which would wait during an outage of the volume.
        readinessProbe:
          periodSeconds: 2
          timeoutSeconds: 10
          exec:
            command:
            - sh
            - -ec
            - |
              dbus-send --system --print-reply --dest=org.ganesha.nfsd /org/ganesha/nfsd/ExportMgr org.ganesha.nfsd.exportmgr.DisplayExport uint16:1 >/dev/null
              if grep -E ' /volume [^ ]+ (ro,|[^ ]*,(emergency_ro|shutdown))' /proc/mounts; then
                echo "the file system of the claim nfs has failed: delete this pod"
                exit 1
              fi
        resources: {requests: {cpu: 100m, memory: 256Mi}}
        volumeMounts:
        - {name: volume, mountPath: /volume}
        - {name: config, mountPath: /config}
      volumes:
      - {name: volume, persistentVolumeClaim: {claimName: nfs}}
      - {name: config, configMap: {name: nfs}}
