package integration

import (
	"debug/buildinfo"
	"flag"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
)

var withRelease = flag.Bool("release", false, "build the release of the last commit twice; takes minutes")

// A workshop is a folder in which a test runs scripts. They find the repository in $0, and the release's version in $V.
type workshop struct {
	t            *testing.T
	dir, version string
}

func (w workshop) sh(script string, args ...string) string {
	w.t.Helper()
	script = "set -euo pipefail; unset MAKEFLAGS; V=" + w.version + "\n" + script
	out, err := run(w.t.Context(), w.dir, "bash", append([]string{"-c", script, absolute(w.t, "..")}, args...)...)
	if err != nil {
		w.t.Fatal(err)
	}
	return strings.TrimSpace(out)
}

// TestRelease tags the last commit in a clone. It builds the release there, and from a source
// archive with another path, umask, time zone and environment.
func TestRelease(t *testing.T) {
	if !*withRelease {
		t.Skip("runs with make test-release")
	}
	need(t, "git", "make", "jq", "dpkg-deb", "lintian")
	w := workshop{t: t, dir: t.TempDir()}
	w.version = w.sh(`git clone -q --no-tags "$0" clone; cat clone/VERSION`)
	w.sh(`git -C clone tag "v$V"; TZ=UTC make -C clone release; ln -s clone/dist dist`)
	w.sh(`umask 077; mkdir -p 'another path'; git -C clone archive HEAD | tar -x --no-same-permissions --touch -C 'another path'
		TZ=Asia/Tokyo LC_ALL=C.UTF-8 GOAMD64=v3 CGO_ENABLED=1 SOURCE_DATE_EPOCH=1 make -C 'another path' release
		diff -r dist/ 'another path/dist'`)
	t.Log(w.sh(`cd dist; sha256sum --quiet --check SHA256SUMS; cat SHA256SUMS`))

	want := []string{"SHA256SUMS", "THIRD-PARTY-NOTICES", "localsnap-" + w.version + ".tgz", "localsnap-proxmox_" + w.version + "_all.deb"}
	for _, arch := range []string{"amd64", "arm64"} {
		names := strings.NewReplacer("VERSION", w.version, "ARCH", arch).Replace(
			"localsnap_VERSION_ARCH.deb localsnap-VERSION-linux-ARCH.tar.gz localsnap-image-VERSION-ARCH.tar localsnap-VERSION-ARCH.cdx.json")
		want = append(want, strings.Fields(names)...)
		w.inspect(arch)
	}
	slices.Sort(want)
	if got := strings.Fields(w.sh(`LC_ALL=C ls dist/`)); !slices.Equal(got, want) {
		t.Errorf("the release has %q, want %q", got, want)
	}
	w.sh(`set -x
		test "$(wc -l <dist/SHA256SUMS)" = "$(ls dist/ | grep -cv SHA256SUMS)"
		test "$(dpkg-deb -f dist/localsnap-proxmox_*.deb Version)" = "$V"
		test "$("$1/image/localsnap" --version | grep -oE '[^ ]+$')" = "$V"
		lintian --fail-on error dist/*.deb
		tar -xzf "dist/localsnap-$V.tgz"
		grep -x "version: \"$V\"" localsnap/Chart.yaml
		grep -x "appVersion: \"$V\"" localsnap/Chart.yaml
		grep -x "image: localhost/localsnap:$V" localsnap/values.yaml
		diff -r localsnap/templates clone/deploy/helm/localsnap/templates
		grep '^  github.com/hashicorp/raft@' dist/THIRD-PARTY-NOTICES`, runtime.GOARCH)
	w.checkPackageOrder()
}

// inspect checks that the package, the archive and the image of an architecture hold the same
// binary and notices, and that the notices and the SBOM name each module of that binary.
func (w workshop) inspect(arch string) {
	w.sh(`set -x; mkdir -p "$1"/{archive,image}; cd "$1"
		dpkg-deb -x "../dist/localsnap_${V}_$1.deb" deb
		test "$(dpkg-deb -f "../dist/localsnap_${V}_$1.deb" Version Architecture | xargs)" = "Version: $V Architecture: $1"
		tar -xzf "../dist/localsnap-$V-linux-$1.tar.gz" -C archive --strip-components 1
		tar -xf "../dist/localsnap-image-$V-$1.tar"
		tar -xf layer.tar -C image
		jq -e ".[0].RepoTags == [\"localhost/localsnap:$V\"]" manifest.json
		jq -e ".architecture == \"$1\"" "$(jq -r '.[0].Config' manifest.json)"
		cmp deb/usr/bin/localsnap archive/localsnap
		cmp deb/usr/bin/localsnap image/localsnap
		for folder in deb/usr/share/doc/localsnap archive image; do
			cmp ../dist/THIRD-PARTY-NOTICES $folder/THIRD-PARTY-NOTICES
			cmp ../clone/LICENSE $folder/LICENSE
		done
		diff -r ../clone/docs deb/usr/share/doc/localsnap/docs
		diff -r ../clone/docs archive/docs
		test -z "$(find deb archive image ! -type l \( ! -perm -o=r -o -perm /go=w \))"`, arch)
	info, err := buildinfo.ReadFile(filepath.Join(w.dir, arch, "image", "localsnap"))
	if err != nil {
		w.t.Fatal(err)
	}
	if !strings.Contains(info.String(), "GOARCH="+arch) {
		w.t.Errorf("the binary for %s has these settings: %v", arch, info.Settings)
	}
	notices, err := os.ReadFile(filepath.Join(w.dir, "dist", "THIRD-PARTY-NOTICES"))
	if err != nil {
		w.t.Fatal(err)
	}
	listed := strings.Split(w.sh(`jq -r '.components[] | .name + " " + .version' "dist/localsnap-$V-$1.cdx.json"`, arch), "\n")
	for _, module := range info.Deps {
		name := module.Path + " " + module.Version
		if !strings.Contains(string(notices), "\n"+name+"\n") {
			w.t.Errorf("the notices lack %s", name)
		}
		if !slices.Contains(listed, name) {
			w.t.Errorf("the SBOM for %s lacks %s", arch, name)
		}
	}
	if !strings.Contains(string(notices), info.GoVersion) || !slices.Contains(listed, "std "+info.GoVersion) {
		w.t.Errorf("the notices or the SBOM lack the standard library of %s", info.GoVersion)
	}
}

// checkPackageOrder builds packages without the tag and after it, and has dpkg compare their versions.
func (w workshop) checkPackageOrder() {
	w.sh(`set -x; cd clone
		packaged() { make package >&2 && dpkg-deb -f "bin/localsnap-proxmox_$(deploy/release/version)_all.deb" Version; }
		git config --unset remote.origin.tagOpt
		git -c user.name=test -c user.email=test@example.com commit -q --allow-empty -m later
		after=$(packaged)
		git tag -d "v$V"
		before=$(packaged)
		dpkg-deb -f "bin/localsnap-proxmox_$(deploy/release/version)_all.deb" Depends | grep -F "localsnap (= $before)"
		older=0.0.0~20261226144833.bdad5f0 # the package of release 0.3.0
		for newer in 0.3.0 "$before" "$V" "$after" "${V%.*}.$((${V##*.} + 1))~dev"; do
			dpkg --compare-versions "$older" lt "$newer"
			older=$newer
		done`)
}
