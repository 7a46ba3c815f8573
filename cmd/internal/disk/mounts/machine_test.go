package mounts

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A machine is the environment of one test.
type machine struct {
	*testing.T
	tmp  string // sockets, logs and disk records
	root string // below tmp; volumes are mounted under it
	dir  string // the test's directory in the cluster
	fs   string // file system of new volumes

	encrypted bool // of new volumes
}

var machines atomic.Int32

// newMachine creates a machine whose root is reached in the way that layout names.
func newMachine(t *testing.T, fs, layout string) *machine {
	t.Helper()
	tier.Full(t)
	if need := missing(); need != "" {
		testneed.Missing(t, need)
	}

	if !*withNBD { // the virtual machine has little memory and few devices
		t.Parallel()
	}
	tmp, err := os.MkdirTemp("", "mounts-") // t.TempDir is too long for a socket
	if err == nil {
		tmp, err = filepath.EvalSymlinks(tmp)
	}
	if err != nil {
		t.Fatal(err)
	}
	// Disk names are global to the host, so the directory includes the process ID.
	m := &machine{T: t, tmp: tmp, root: filepath.Join(tmp, "root"), dir: fmt.Sprintf("/mounts%d-%d", os.Getpid(), machines.Add(1)), fs: fs}
	t.Cleanup(m.cleanup)
	m.must(api.CreateDir(t.Context(), client.CreateDirRequest{User: user, File: m.dir}))
	target := filepath.Join(tmp, "target")
	m.must(os.Mkdir(target, 0o755))
	switch layout {
	case "plain":
		m.root = target
	case "symlink":
		m.must(os.Symlink("target", m.root))
	case "shared": // each mount below root propagates to target
		m.must(os.Mkdir(m.root, 0o755))
		m.must(unix.Mount(target, target, "", unix.MS_BIND, ""))
		m.must(unix.Mount("", target, "", unix.MS_SHARED, ""))
		m.must(unix.Mount(target, m.root, "", unix.MS_BIND, ""))
	}
	return m
}

func (m *machine) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

// cleanup removes the mounts, disks and volumes of the test.
func (m *machine) cleanup() {
	if m.Failed() {
		m.Logf("daemon log:\n%s", integration.Tail(m.log()))
	}
	for _, volume := range m.attached() {
		if err := m.run("detach", "--force", volume); err != nil {
			m.Error(err)
		}
	}
	for _, mount := range m.mounts() {
		_ = unix.Unmount(mount.Mountpoint, unix.MNT_DETACH) // may be gone with a peer
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
	defer cancel()
	left, _ := api.ListFile(ctx, client.ListFileRequest{User: user, Dir: m.dir})
	for _, f := range left.FileInfos {
		_ = api.DeleteFile(ctx, client.DeleteFileRequest{User: user, File: f.File}) // best effort: frees space in a long-lived cluster
	}
	if err := os.RemoveAll(m.tmp); err != nil {
		m.Error(err)
	}
}

func (m *machine) log() string               { return filepath.Join(m.tmp, "log") }
func (m *machine) volume(name string) string { return path.Join(m.dir, name) }

func (m *machine) command(args ...string) *exec.Cmd {
	cmd := exec.Command(*binary, args...)
	cmd.Env = append(os.Environ(), "LOCALSNAP_USER="+user, "LOCALSNAP_SERVERS="+*servers,
		"LOCALSNAP_GATEWAY="+*gateway, "LOCALSNAP_DISKS="+filepath.Join(m.tmp, "disks"), "LOCALSNAP_KEYS="+m.keys())
	return cmd
}

// run runs localsnap. The error includes its output.
func (m *machine) run(args ...string) error {
	if out, err := m.command(args...).CombinedOutput(); err != nil {
		return fmt.Errorf("localsnap %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return nil
}

// driverFlag selects the block driver.
func driverFlag() string { return fmt.Sprint("--fuse=", !*withNBD) }

// daemon starts the CSI driver or Docker plugin and returns its socket.
func (m *machine) daemon(args ...string) string {
	m.Helper()
	socket := filepath.Join(m.tmp, "sock")
	stop, err := startDaemon(m.command(append(args, driverFlag(), "--listen", socket, "--directory", m.dir)...), socket, m.log())
	m.must(err)
	m.Cleanup(stop)
	return socket
}

// attached returns the volumes that have a disk.
func (m *machine) attached() (volumes []string) {
	m.Helper()
	var disks []struct{ Volume string }
	if out, err := m.command("attached", "--json").Output(); err != nil || json.Unmarshal(out, &disks) != nil {
		m.Errorf("localsnap attached: %v: %s", err, out)
	}
	for _, d := range disks {
		volumes = append(volumes, d.Volume)
	}
	return volumes
}

func (m *machine) mounts() []*mountinfo.Info {
	m.Helper()
	mounts, err := mountinfo.GetMounts(mountinfo.PrefixFilter(m.tmp))
	m.must(err)
	return mounts
}

func (m *machine) reservations(name string) []client.Reservation {
	m.Helper()
	found, err := api.GetReservations(m.Context(), client.ReservationsRequest{User: user, File: m.volume(name)})
	m.must(err)
	return found.Reservations
}

// checkDetached checks that no mount or disk is left, and no reservation of the named volume.
func (m *machine) checkDetached(name string) {
	m.Helper()
	for _, mount := range m.mounts() {
		if mount.Mountpoint != m.root && mount.Mountpoint != filepath.Join(m.tmp, "target") {
			m.Errorf("%s is still mounted at %s", mount.Source, mount.Mountpoint)
		}
	}
	if volumes := m.attached(); len(volumes) > 0 {
		m.Errorf("still attached: %q", volumes)
	}
	if reserved := m.reservations(name); len(reserved) > 0 {
		m.Errorf("still reserved: %+v", reserved)
	}
}

// A frontend is one of the ways to mount a volume. Volumes are named relative to machine.dir.
type frontend interface {
	// create creates an empty volume of 1 GiB.
	create(name string) error
	// clone creates a volume of 2 GiB from the current content of another.
	clone(source, name string) error
	// mount mounts a volume for a pod or container with the given ID.
	mount(name, id string) (dir string, err error)
	// unmount undoes all mounts with the given IDs and detaches the volume.
	unmount(name string, ids ...string) error
}

// commandLine is the frontend of "localsnap attach".
type commandLine struct{ *machine }

func (c commandLine) create(name string) error {
	return c.run("volume", "create", c.volume(name), "1G", fmt.Sprint("--encrypt=", c.encrypted))
}

func (c commandLine) clone(source, name string) error {
	if err := c.run("clone", "create", c.volume(source), c.volume(name)); err != nil {
		return err
	}
	return c.run("volume", "extend", c.volume(name), "2G")
}

func (c commandLine) mount(name, _ string) (string, error) {
	dir := filepath.Join(c.root, name)
	return dir, c.run("attach", driverFlag(), "--fs", c.fs, "--mount", dir, c.volume(name))
}

func (c commandLine) unmount(name string, _ ...string) error { return c.run("detach", c.volume(name)) }

// kubelet is the frontend of the CSI driver.
type kubelet struct {
	*machine
	csi.ControllerClient
	csi.NodeClient
	use     *csi.VolumeCapability
	context map[string]string // the volume context of every stage and publish call
	granted map[string]string // their publish context
	secrets map[string]string
}

func newKubelet(m *machine) *kubelet {
	m.Helper()
	conn, err := grpc.NewClient("unix:"+m.daemon("csi"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	m.must(err)
	m.Cleanup(func() { conn.Close() })
	return &kubelet{machine: m, ControllerClient: csi.NewControllerClient(conn), NodeClient: csi.NewNodeClient(conn), use: &csi.VolumeCapability{
		AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: m.fs}},
		AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
	}}
}

func (k *kubelet) staging(name string) string    { return filepath.Join(k.root, "staging", name) }
func (k *kubelet) target(name, id string) string { return filepath.Join(k.root, "pods", id, name) }

func (k *kubelet) create(name string) error {
	created, err := k.CreateVolume(k.Context(), &csi.CreateVolumeRequest{Name: name, VolumeCapabilities: []*csi.VolumeCapability{k.use}, Parameters: k.class()})
	if k.encrypted {
		k.context, k.secrets = created.GetVolume().GetVolumeContext(), map[string]string{"key": testKey}
	}
	return err
}

func (k *kubelet) class() map[string]string {
	return map[string]string{"encrypted": fmt.Sprint(k.encrypted)}
}

func (k *kubelet) clone(source, name string) error {
	_, err := k.CreateVolume(k.Context(), &csi.CreateVolumeRequest{
		Name: name, VolumeCapabilities: []*csi.VolumeCapability{k.use}, CapacityRange: &csi.CapacityRange{RequiredBytes: 2 * gib}, Parameters: k.class(),
		VolumeContentSource: &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: k.volume(source)}}},
	})
	return err
}

func (k *kubelet) stage(name string) error {
	_, err := k.NodeStageVolume(k.Context(), &csi.NodeStageVolumeRequest{
		VolumeId: k.volume(name), StagingTargetPath: k.staging(name), VolumeCapability: k.use, VolumeContext: k.context,
		PublishContext: k.granted, Secrets: k.secrets,
	})
	return err
}

func (k *kubelet) publish(name, id string, readOnly bool) (string, error) {
	_, err := k.NodePublishVolume(k.Context(), &csi.NodePublishVolumeRequest{
		VolumeId: k.volume(name), StagingTargetPath: k.staging(name), TargetPath: k.target(name, id), VolumeCapability: k.use, Readonly: readOnly,
		VolumeContext: k.context, PublishContext: k.granted, Secrets: k.secrets,
	})
	return k.target(name, id), err
}

func (k *kubelet) unpublish(name, id string) error {
	_, err := k.NodeUnpublishVolume(k.Context(), &csi.NodeUnpublishVolumeRequest{VolumeId: k.volume(name), TargetPath: k.target(name, id)})
	return err
}

func (k *kubelet) mount(name, id string) (string, error) {
	if err := k.stage(name); err != nil {
		return "", err
	}
	return k.publish(name, id, false)
}

func (k *kubelet) unmount(name string, ids ...string) error {
	var err error
	for _, id := range ids {
		err = errors.Join(err, k.unpublish(name, id))
	}
	_, failed := k.NodeUnstageVolume(k.Context(), &csi.NodeUnstageVolumeRequest{VolumeId: k.volume(name), StagingTargetPath: k.staging(name)})
	return errors.Join(err, failed)
}

// engine is the frontend of the Docker plugin.
type engine struct {
	*machine
	http http.Client
}

func newEngine(m *machine) *engine {
	m.Helper()
	socket := m.daemon("docker", "--data", m.root)
	return &engine{m, http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
	}}}
}

type pluginRequest struct {
	Name, ID string
	Opts     map[string]string
}

// call calls a method of the plugin and returns the mount point in its reply.
func (e *engine) call(method string, r pluginRequest) (string, error) {
	body, err := json.Marshal(r)
	if err != nil {
		return "", err
	}
	response, err := e.http.Post("http://plugin/VolumeDriver."+method, "application/json", bytes.NewReader(body))
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	var reply struct{ Mountpoint, Err string }
	if err = json.NewDecoder(response.Body).Decode(&reply); err == nil && reply.Err != "" {
		err = fmt.Errorf("%s: %s", method, reply.Err)
	}
	return reply.Mountpoint, err
}

func (e *engine) create(name string) error {
	_, err := e.call("Create", pluginRequest{Name: name, Opts: map[string]string{"size": "1G", "fs": e.fs, "encrypted": fmt.Sprint(e.encrypted)}})
	return err
}

func (e *engine) clone(source, name string) error {
	_, err := e.call("Create", pluginRequest{Name: name, Opts: map[string]string{"size": "2G", "from": e.volume(source)}})
	return err
}

func (e *engine) mount(name, id string) (string, error) {
	return e.call("Mount", pluginRequest{Name: name, ID: id})
}

func (e *engine) unmount(name string, ids ...string) error {
	for _, id := range ids {
		if _, err := e.call("Unmount", pluginRequest{Name: name, ID: id}); err != nil {
			return err
		}
	}
	// Unmount also succeeds if the volume is in use, and then leaves it mounted.
	dir, err := e.call("Path", pluginRequest{Name: name})
	if err == nil && dir != "" {
		err = fmt.Errorf("%s is still in use at %s", name, dir)
	}
	return err
}
