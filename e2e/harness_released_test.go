package e2e_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// release is a published version, which users run beside the program under test.
type release struct {
	version, commit string
	build           func() (binary string, err error) // builds once for all tests
}

var (
	firstRelease  = newRelease("0.1.0", "b62cf7b922def75c456e54ca77be64f1c43036fc")
	secondRelease = newRelease("0.2.0", "f14a67bdc73a3c681f05a2c66848e43df8736c35")
	thirdRelease  = newRelease("0.3.0", "cef1df13fbadc446e7711c88aa4b163de431ee02")
	fourthRelease = newRelease("0.4.0", "50c68b26b8ff332b3eb8714e13dd1b000eec13ad")
)

// releasesVariable names a folder with the binaries tidemark-VERSION, which are then not built.
const releasesVariable = "TIDEMARK_RELEASES"

func newRelease(version, commit string) release {
	return release{version, commit, sync.OnceValues(func() (string, error) {
		if dir := os.Getenv(releasesVariable); dir != "" {
			return exec.LookPath(filepath.Join(dir, "tidemark-"+version))
		}
		return buildCommit(commit)
	})}
}

// program returns the path of the release's binary.
func (r release) program(t *testing.T) string {
	t.Helper()
	binary, err := r.build()
	if err != nil {
		sitetest.Missing(t, err.Error())
	}
	return binary
}

// withReleases runs a test with the binary of each of these releases.
func withReleases(t *testing.T, test func(t *testing.T, old string), releases ...release) {
	t.Helper()
	for _, r := range releases {
		t.Run(r.version, func(t *testing.T) {
			t.Parallel()
			test(t, r.program(t))
		})
	}
}

// eachRelease runs a test with the binary of each release.
func eachRelease(t *testing.T, test func(t *testing.T, old string)) {
	t.Helper()
	withReleases(t, test, firstRelease, secondRelease, thirdRelease, fourthRelease)
}

// eachEarlyRelease is eachRelease for those that have no checksums, and cannot read compacted control streams.
func eachEarlyRelease(t *testing.T, test func(t *testing.T, old string)) {
	t.Helper()
	withReleases(t, test, firstRelease, secondRelease)
}

// eachReleaseSinceSecond is eachRelease for those that have clusters and gateways.
func eachReleaseSinceSecond(t *testing.T, test func(t *testing.T, old string)) {
	t.Helper()
	withReleases(t, test, secondRelease, thirdRelease, fourthRelease)
}

// buildCommit builds the program from the repository's history.
func buildCommit(commit string) (binary string, err error) {
	dir := filepath.Join(filepath.Dir(tidemark), commit) // removed when the tests end
	if err := os.Mkdir(dir, 0o700); err != nil {
		return "", err
	}
	archive := filepath.Join(dir, "source.tar.gz")
	if out, err := exec.Command("git", "-C", "..", "archive", "-o", archive, commit).CombinedOutput(); err != nil {
		return "", fmt.Errorf("git has no commit %s here (a clone with all of its history has): %w: %s", commit, err, out)
	}
	if err := unpack(archive, dir); err != nil {
		return "", err
	}
	binary = filepath.Join(dir, "tidemark")
	build := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-w", "-o", binary, "./cmd/tidemark")
	build.Dir = dir
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w: %s", commit, err, out)
	}
	return binary, nil
}
