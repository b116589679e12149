package bucket

import (
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/freeport"
)

// versitygwVariable names the program of a real S3 server. Building that takes too long for the gate.
const versitygwVariable = "TIDEMARK_TEST_VERSITYGW"

// startVersitygw starts the server on a folder, which must support extended attributes, and returns its URL.
func startVersitygw(t *testing.T, program string) string {
	address, err := freeport.Reserve(t.Context())
	must(t, err)
	var log strings.Builder
	cmd := exec.Command(program, "--port", address, "--access", accessKey, "--secret", secretKey, "--quiet", "posix", t.TempDir())
	cmd.Env = []string{} // it takes any of its flags from there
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
	if os.Getenv(versitygwVariable) == "" {
		t.Skip("SKIPPED: no server checks signatures: `.ci/run s3` runs this package's tests against versitygw")
	}
	c := s3Config(startS3(t))
	must(t, open(t, c).Prepare(t.Context()))
	c.SecretKey += "x"
	if err := open(t, c).Put(t.Context(), "keys/a", []byte("a")); fault.CodeOf(err) != fault.Denied || !strings.Contains(err.Error(), "SignatureDoesNotMatch") {
		t.Error(err)
	}
}
