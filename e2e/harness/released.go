package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
)

// Release is a published version, which users run beside the program under test.
type Release struct {
	Version, commit string
	build           func() (binary string, err error) // builds once for all tests
}

var (
	FirstRelease  = newRelease("0.1.0", "b62cf7b922def75c456e54ca77be64f1c43036fc")
	SecondRelease = newRelease("0.2.0", "f14a67bdc73a3c681f05a2c66848e43df8736c35")
	ThirdRelease  = newRelease("0.3.0", "cef1df13fbadc446e7711c88aa4b163de431ee02")
	FourthRelease = newRelease("0.4.0", "50c68b26b8ff332b3eb8714e13dd1b000eec13ad")
	FifthRelease  = newRelease("0.5.0", "ece6a1f47ad249f426b3d50cc7acab0f1a599546")
	SixthRelease  = newRelease("0.6.0", "2ee16a148b78adab5889315426e0e72d8c5206f3")
)

// releasesVariable names a folder with the binaries tidemark-VERSION, which are then not built.
const releasesVariable = "TIDEMARK_RELEASES"

// skipEarlyVariable is a pattern of the tests that leave out 0.1.0 and 0.2.0. CI's step for those releases runs the same
// pattern, so no test can be missing from both.
const skipEarlyVariable = "TIDEMARK_SKIP_EARLY"

func newRelease(version, commit string) Release {
	return Release{version, commit, sync.OnceValues(func() (string, error) {
		if dir := os.Getenv(releasesVariable); dir != "" {
			return exec.LookPath(filepath.Join(dir, "tidemark-"+version))
		}
		return buildCommit(commit)
	})}
}

// Program returns the path of the release's binary.
func (r Release) Program(t *testing.T) string {
	t.Helper()
	early, pattern := r.Version == FirstRelease.Version || r.Version == SecondRelease.Version, os.Getenv(skipEarlyVariable)
	if test, _, _ := strings.Cut(t.Name(), "/"); early && pattern != "" && regexp.MustCompile(pattern).MatchString(test) {
		t.Skip(".ci/run release runs it with " + r.Version)
	}
	binary, err := r.build()
	if err != nil {
		tier.Missing(t, err.Error())
	}
	return binary
}

// WithReleases runs a test with the binary of each of these releases.
func WithReleases(t *testing.T, test func(t *testing.T, old string), releases ...Release) {
	t.Helper()
	for _, r := range releases {
		t.Run(r.Version, func(t *testing.T) {
			t.Parallel()
			test(t, r.Program(t))
		})
	}
}

// EachRelease runs a test with the binary of each release.
func EachRelease(t *testing.T, test func(t *testing.T, old string)) {
	t.Helper()
	WithReleases(t, test, FirstRelease, SecondRelease, ThirdRelease, FourthRelease, FifthRelease, SixthRelease)
}

// EachEarlyRelease is EachRelease for those that have no checksums, and cannot read compacted control streams.
func EachEarlyRelease(t *testing.T, test func(t *testing.T, old string)) {
	t.Helper()
	WithReleases(t, test, FirstRelease, SecondRelease)
}

// EachReleaseSinceSecond is EachRelease for those that have clusters and gateways.
func EachReleaseSinceSecond(t *testing.T, test func(t *testing.T, old string)) {
	t.Helper()
	WithReleases(t, test, SecondRelease, ThirdRelease, FourthRelease, FifthRelease, SixthRelease)
}

// buildCommit builds the program from the repository's history.
func buildCommit(commit string) (binary string, err error) {
	dir := filepath.Join(filepath.Dir(Program), commit) // removed when the tests end
	if err := os.Mkdir(dir, 0o700); err != nil {
		return "", err
	}
	archive := filepath.Join(dir, "source.tar.gz")
	if out, err := exec.Command("git", "-C", "../..", "archive", "-o", archive, commit).CombinedOutput(); err != nil {
		return "", fmt.Errorf("git has no commit %s here (a clone with all of its history has): %w: %s", commit, err, out)
	}
	if err := Unpack(archive, dir); err != nil {
		return "", err
	}
	binary = filepath.Join(dir, "tidemark")
	build := exec.Command("go", "run", "-exec=cp", "-trimpath", "./cmd/tidemark", binary) // see sitetest.Build
	build.Dir = dir
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w: %s", commit, err, out)
	}
	return binary, nil
}

// RefusedFormat is what a release says of a copy with checksums.
const RefusedFormat = "has version 4"

// MixedPair starts two peers, of which the second runs a release.
func MixedPair(t *testing.T, old string) (current, older *Site) {
	t.Helper()
	current, older = StartSite(t, "east"), NewSite(t, "west")
	older.Binary = old
	older.Start()
	Peers(t, "vms", current, older)
	return current, older
}
