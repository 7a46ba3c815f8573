package integration

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/pages"
)

// TestRecoveryBlocks runs the manual's console blocks that a recovery needs, on an installed cluster with TLS.
// TestJournalDevice has those of journal devices, and the site drill that which downloads the metadata.
func TestRecoveryBlocks(t *testing.T) {
	if !*withMachines {
		t.Skip("runs with make chaos")
	}
	needTools(t)
	need(t, "nbdfuse", "mkfs.ext4", "jq")
	o := &operator{manual: manual{t, newBooted(t)}, ctx: testContext(t, 15*time.Minute)}
	o.install(o.ctx)

	o.protectAndUndo()
	o.freeAndFetchFiles()
	o.rescueMarkedVolume()
	o.changeTwoAddresses()
}

// console returns the console block of a page that contains a text.
func (o *operator) console(page, text string) string {
	o.t.Helper()
	block, err := pages.Console(filepath.Join("../docs", page), text)
	if err != nil {
		o.t.Fatal(err)
	}
	return block
}

// volumeIO lets a script on a node write a pattern to the start of a volume, and check it.
const volumeIO = `io() { qemu-io -f raw "${@:4}" -c "$1 -P $2 0 1M" "nbd+unix:///$3?socket=/run/localsnap-gateway/nbd.sock"; }
`

func (o *operator) protectAndUndo() {
	o.on(o.ctx, "10.0.0.1", "localsnap volume create /db 1G\n"+o.console("protect/protected-volumes.md", "volume protect")+`
		if localsnap volume delete /db --now; then exit 1; fi
		localsnap volume unprotect /db; localsnap schedule remove /db`)

	undo := strings.NewReplacer("/ci/cache@before-overwrite-TIME", "$before", "GUEST", "web").Replace(o.console("protect/undo.md", "image disable"))
	o.on(o.ctx, "10.0.0.1", volumeIO+`localsnap volume mkdir /ci; localsnap volume create /ci/cache 1G
		io write 1 /ci/cache; mkdir /mnt/backup/undo /mnt/backup/files; localsnap backup create --all /mnt/backup/undo --init
		io write 2 /ci/cache; localsnap image enable /ci/cache@second; localsnap snapshot share /ci/cache@second --with web
		localsnap backup restore --all /mnt/backup/undo /ci --overwrite
		before=$(localsnap snapshot list /ci/cache --all | grep -o '^/ci/cache@before-overwrite[^ ]*')
		`+undo+`localsnap clone create /ci/cache /job --newest --user web; io read 2 /job`)
}

// freeAndFetchFiles runs on the operator's machine, because the others have no loop devices of their own.
func (o *operator) freeAndFetchFiles() {
	mount := o.console("protect/restore.md", "backup mount")
	o.admin(`here=$PWD; mount -t tmpfs tmpfs /srv; mount -t tmpfs tmpfs /mnt; mkdir /mnt/backup /mnt/db; mount --bind "$LAB/backup" /mnt/backup
		mkdir trust; cp admin/ca-cert.pem trust; (umask 077; localsnap token create root --admin --data >root.token)
		export LOCALSNAP_TLS=$here/trust LOCALSNAP_TOKEN_FILE=$here/root.token LOCALSNAP_DISKS=$here/disks
		trap 'localsnap detach --force /log || true' EXIT

		localsnap volume create /log 256M; localsnap attach /log --fs ext4 --mount /srv/log
		echo kept >/srv/log/kept; head -c 8M /dev/urandom >/srv/log/OLD-FILES; sync -f /srv/log
		` + o.console("operate/operations.md", "detach --force") + `test ! -e /srv/log/OLD-FILES; localsnap detach /log

		ssh root@10.0.0.1 localsnap backup create /log /mnt/backup/files --init
		` + strings.NewReplacer("/mnt/backup", "/mnt/backup/files", "/db@", "/log@", "\n", " &\n").Replace(mount) + `
		timeout 60 sh -c 'until test -e /mnt/db/kept; do sleep 0.2; done'; grep kept /mnt/db/kept; umount /mnt/db; wait $!`)
}

// rescueMarkedVolume restores metadata from before a rollback, and copies the volume's newest write.
func (o *operator) rescueMarkedVolume() {
	o.on(o.ctx, "10.0.0.1", volumeIO+`io write 1 /db; localsnap snapshot create /db@old; io write 2 /db
		localsnap cluster backup metadata.db
		localsnap snapshot rollback /db@old; io write 3 /db`)
	o.loseServers("10.0.0.1", "10.0.0.2", "10.0.0.3")
	o.restore(o.ctx, "Only a backup is left", 0)
	o.restore(o.ctx, "One server is left", 1)
	o.on(o.ctx, "10.0.0.2", "systemctl start localsnap-node") // the page shows only the third machine
	o.awaitAdmin("localsnap volume list | grep '^/db .*rolled-back'")

	o.on(o.ctx, "10.0.0.1", o.console("reference/metadata-restore.md", "volume rescue")+"qemu-io -f raw -c 'read -P 3 0 1M' rescued.img")
	o.restore(o.ctx, "One server is left", 2)
	o.awaitAdmin("localsnap cluster status | grep 'One more server may fail'")
}

// changeTwoAddresses costs the cluster its quorum.
func (o *operator) changeTwoAddresses() {
	const page = "operate/scaling.md"
	o.handle(`for i in 2 3; do ip -n "$NET-$i" address flush dev eth0; ip -n "$NET-$i" address add 10.0.0.1$i/24 dev eth0; done`)
	renamed := `ssh() { local host=${1#root@}; shift; on "${host/10.0.0.1[23]/10.0.0.${host: -1}}" "$*"; }` + "\n" // the laboratory keeps the old names

	o.admin(renamed + o.console(page, "cert node m2"))
	o.awaitAdmin("localsnap cluster status --servers 10.0.0.1:5555 | grep leader")

	rejoin := o.console(page, "node token m3")
	for _, block := range []string{rejoin, strings.NewReplacer("m3", "m2", ".13", ".12").Replace(rejoin)} {
		o.awaitAdmin(renamed + "export LOCALSNAP_SERVERS=10.0.0.1:5555\n" + block)
	}
	o.awaitAdmin("localsnap cluster status --servers 10.0.0.1:5555 | grep 'One more server may fail'")
	o.on(o.ctx, "10.0.0.1", volumeIO+"io read 2 /job")
}
