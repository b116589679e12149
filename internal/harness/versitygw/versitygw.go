// Package versitygw starts a real S3 server, which checks signatures, for a test.
package versitygw

import (
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/harness/freeport"
)

// variable names the server's program. Building that takes too long for the gate.
const variable = "TIDEMARK_TEST_VERSITYGW"

// Available reports whether there is a program to start. `.ci/run s3` provides it.
func Available() bool { return os.Getenv(variable) != "" }

// Start starts the server on loopback and on a temporary folder, which must support extended attributes. It returns the
// server's URL.
func Start(t *testing.T, accessKey, secretKey string) string {
	t.Helper()
	address, err := freeport.Reserve(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	cmd := exec.Command(os.Getenv(variable), "--port", address, "--access", accessKey, "--secret", secretKey, "--quiet", "posix", t.TempDir())
	cmd.Env = []string{} // it takes any of its flags from there
	cmd.Stdout, cmd.Stderr = &log, &log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have ended
		if _ = cmd.Wait(); t.Failed() {
			t.Log(log.String())
		}
	})
	for deadline := time.Now().Add(time.Minute); ; wait.Sleep(t.Context(), 20*time.Millisecond) {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			_ = conn.Close() // unused
			return "http://" + address
		}
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}
