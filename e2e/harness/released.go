package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
)

// Release is a published version. What any release has stored must open, see Unpack.
type Release struct{ Version, commit string }

var (
	SecondRelease = Release{"0.2.0", "f14a67bdc73a3c681f05a2c66848e43df8736c35"}
	ThirdRelease  = Release{"0.3.0", "cef1df13fbadc446e7711c88aa4b163de431ee02"}
	FourthRelease = Release{"0.4.0", "50c68b26b8ff332b3eb8714e13dd1b000eec13ad"}
	FifthRelease  = Release{"0.5.0", "ece6a1f47ad249f426b3d50cc7acab0f1a599546"}
	SixthRelease  = Release{"0.6.0", "2ee16a148b78adab5889315426e0e72d8c5206f3"}

	// previous is the only release that runs beside the program under test.
	previous = SixthRelease
)

// releasesVariable names a folder with the binary tidemark-VERSION, which is then not built.
const releasesVariable = "TIDEMARK_RELEASES"

var buildPrevious = sync.OnceValues(func() (string, error) {
	if dir := os.Getenv(releasesVariable); dir != "" {
		return exec.LookPath(filepath.Join(dir, "tidemark-"+previous.Version))
	}
	return buildCommit(previous.commit)
})

// PreviousProgram returns the path of the previous release's binary.
func PreviousProgram(t *testing.T) string {
	t.Helper()
	binary, err := buildPrevious()
	if err != nil {
		tier.Missing(t, err.Error())
	}
	return binary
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

// MixedPair starts two peers, of which the second runs the previous release.
func MixedPair(t *testing.T) (current, older *Site) {
	t.Helper()
	current, older = StartSite(t, "east"), NewSite(t, "west")
	older.Binary = PreviousProgram(t)
	older.Start()
	Peers(t, "vms", current, older)
	return current, older
}
