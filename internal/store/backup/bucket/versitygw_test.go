//go:build versitygw

package bucket

import (
	"net"
	"os/exec"
	"strings"
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/freeport"
)

// startS3 starts versitygw, which must be in PATH, on a folder, and returns its URL.
func startS3(t *testing.T) string {
	address, err := freeport.Reserve(t.Context())
	must(t, err)
	var log strings.Builder
	cmd := exec.Command("versitygw", "--port", address, "--access", accessKey, "--secret", secretKey, "--quiet", "posix", t.TempDir())
	cmd.Stdout, cmd.Stderr = &log, &log
	must(t, cmd.Start())
	t.Cleanup(func() {
		cmd.Process.Kill()
		if cmd.Wait(); t.Failed() {
			t.Log(log.String())
		}
	})
	for deadline := time.Now().Add(time.Minute); ; wait.Sleep(t.Context(), 20*time.Millisecond) {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			conn.Close()
			return "http://" + address
		}
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

func TestWrongSecretIsDenied(t *testing.T) {
	c := s3Config(startS3(t))
	must(t, open(t, c).Prepare(t.Context()))
	c.SecretKey += "x"
	if err := open(t, c).Put(t.Context(), "keys/a", []byte("a")); fault.CodeOf(err) != fault.Denied || !strings.Contains(err.Error(), "SignatureDoesNotMatch") {
		t.Error(err)
	}
}
