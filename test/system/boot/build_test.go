package boot

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"testing"

	"headgate/test/kit/samples"
)

// releases lists the earlier releases from which the tests can upgrade; the flag -from selects one.
// version is the package version that a build of the commit gets without a git tag.
var releases = map[string]struct{ commit, version string }{
	"0.1":                    {"db51b5235537a4ff5668c662ad70ac027d20f75a", "0.0.0+85.gdb51b5235537"},
	"0.2":                    {"b0fddf53fa6caa53278034b58bcf822bc6efd429", "0.0.0+670.gb0fddf53fa6c"},
	"0.3":                    {"97204fd189953042e4a4923c03c806bd392b6bc1", "0.3.0+1319.g97204fd18995"},
	"0.4":                    {"a82aa044fea0012c72f7a8571683eddbc4bef510", "0.4.0+1628.ga82aa044fea0"},
	"0.5":                    {"6029936942010819c1b7ef4edbb68005215e297d", "0.5.0+3079.g602993694201"},
	"0.6":                    {"c57e4958f1c72202b1d364176facc8d182c91053", "0.6.0+3369.gc57e4958f1c7"},
	"0.7":                    {"6cf5b843907178fb8a4bbed604c9ea4360f86d0e", "0.7.0+1799071611.g6cf5b8439071"},
	string(samples.Previous): {samples.PreviousCommit, samples.PreviousVersion},
}

// buildPackages builds the deb and rpm packages of the working tree and of the selected earlier release.
func (l lab) buildPackages(ctx context.Context) error {
	// Copy the working tree, including untracked files that are not ignored, and link the packaging tool nfpm into the lab. The loop skips
	// files that git still tracks but that have been deleted.
	err := shell(ctx, "../../..", `mkdir "$1" && git ls-files -coz --exclude-standard |
		while IFS= read -r -d '' f; do [ ! -f "$f" ] || printf '%s\0' "$f"; done |
		tar --null -T - -cf - | tar -C "$1" -xf -
		ln -s "$(scripts/go-env.sh go tool -modfile=tools/go.mod -n nfpm)" "$2"`, l.source(), l.nfpm())
	if err != nil {
		return err
	}
	releasePackagesDir, err := cachedFolder("headgate-"+*release, []string{oldVersion}, func(dir string) error {
		return l.buildRelease(ctx, dir)
	})
	if err != nil {
		return err
	}
	if err := l.build(ctx, l.source(), newVersion, "umask 022; export TZ=UTC"); err != nil {
		return err
	}
	return shell(ctx, l.dir, `cp "$1"/* repo && mv source/dist/* repo && rm -r source/build`, releasePackagesDir)
}

// shareBuildCache is a shell snippet that speeds up the build of an earlier release. With the working tree's compiler flags and toolchain,
// Go finds most packages in its build cache.
//
// The build scripts up to release 0.4 overwrite GOFLAGS, so the snippet patches their `go build` command to go through go-env.sh.
// Release 0.1 takes its toolchain from GOTOOLCHAIN. The later ones overwrite that variable with the toolchain in their go.mod.
const shareBuildCache = `cp ../source/scripts/go-env.sh scripts/
	sed -i 's| go build | scripts/go-env.sh go build |' packaging/build.sh
	export GOTOOLCHAIN=$(sed -n 's/^toolchain //p' ../source/go.mod)
	sed -i "s/^toolchain .*/toolchain $GOTOOLCHAIN/" go.mod`

func (l lab) buildRelease(ctx context.Context, outDir string) error {
	commit := releases[*release].commit
	if err := shell(ctx, "../../..", `git cat-file -e "$1"`, commit); err != nil {
		return fmt.Errorf("release %s is built from commit %s, which this checkout lacks: run 'git fetch --unshallow', "+
			"or clone the whole history", *release, commit)
	}
	dir, err := os.MkdirTemp(l.dir, "release-")
	if err != nil {
		return err
	}
	if err := shell(ctx, "../../..", `git archive "$1" | tar -C "$2" -xf -`, commit, dir); err != nil {
		return err
	}
	if err := l.build(ctx, dir, oldVersion, shareBuildCache); err != nil {
		return err
	}
	return shell(ctx, dir, `cp dist/* "$1"`, outDir)
}

// build builds the source in dir, and writes the packages to dir/dist. setupScript runs first in the same shell, for example "umask 022".
// The fixed SOURCE_DATE_EPOCH makes the packages reproducible.
func (l lab) build(ctx context.Context, dir, version, setupScript string) error {
	return shell(ctx, dir, setupScript+`; PACKAGE_VERSION=$1 SOURCE_DATE_EPOCH=1700000000 ARCHES=$2 NFPM=$3 packaging/build.sh`, version,
		runtime.GOARCH, l.nfpm())
}

func (l lab) rebuild(t *testing.T, version, setupScript string) lab {
	t.Helper()
	other := lab{t.TempDir()}
	err := shell(t.Context(), other.dir, `cp -a "$1/." source && ln -s source/dist repo`, l.source())
	if err == nil {
		err = l.build(t.Context(), other.source(), version, setupScript)
	}
	if err != nil {
		t.Fatal(err)
	}
	return other
}
