package boot

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"testing"

	"headgate/test/kit/samples"
)

// release is an earlier release, which the tests build from the git history. version is the package version of such a build.
type release struct{ commit, version string }

// oldVersion is the package version of the previous release, from which the tests upgrade.
const oldVersion = samples.PreviousVersion

// buildPackages builds the deb and rpm packages of the working tree and of the previous release.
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
	releasePackagesDir, err := l.packagesOf(ctx, release{samples.PreviousCommit, oldVersion})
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
const shareBuildCache = `cp ../source/scripts/go-env.sh scripts/
	sed -i "s/^toolchain .*/$(grep '^toolchain ' ../source/go.mod)/" go.mod`

// packagesOf returns a folder with the packages of a release. Only the first call on a machine builds them.
func (l lab) packagesOf(ctx context.Context, r release) (string, error) {
	return cachedFolder("headgate", []string{r.version}, func(dir string) error { return l.buildRelease(ctx, r, dir) })
}

func (l lab) buildRelease(ctx context.Context, r release, outDir string) error {
	if err := shell(ctx, "../../..", `git cat-file -e "$1"`, r.commit); err != nil {
		return fmt.Errorf("release %s is built from commit %s, which this checkout lacks: run 'git fetch --unshallow', "+
			"or clone the whole history", r.version, r.commit)
	}
	dir, err := os.MkdirTemp(l.dir, "release-")
	if err != nil {
		return err
	}
	if err := shell(ctx, "../../..", `git archive "$1" | tar -C "$2" -xf -`, r.commit, dir); err != nil {
		return err
	}
	if err := l.build(ctx, dir, r.version, shareBuildCache); err != nil {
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
