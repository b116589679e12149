package cli

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/server"
	"tidemark/internal/daemon/program"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/services/journal"
	"tidemark/services/notifier"
	"tidemark/services/policy"
	"tidemark/services/replayer"
)

// TestPasswordsAreNotShown: whatever is wrong with an URL, its password is in no message.
func TestPasswordsAreNotShown(t *testing.T) {
	tier.Long(t)
	for _, url := range []string{
		"nats://ann:s3cret@127.0.0.1:1", "nats://s3cret@127.0.0.1:1", "nats://ann:s3cret@127.0.0.1:1,nats://bob:s3cret@127.0.0.1:1",
		"nats://ann:s3cret@127.0.0.1:port", "ann:s3cret@127.0.0.1:1", "http://ann:s3cret@127.0.0.1:1", "nats://ann:s3cret%zz@127.0.0.1:1",
	} {
		for _, args := range [][]string{
			{"status", "--nats-url", url},
			{"serve", "--data", t.TempDir(), "--nbd", "unix:" + t.TempDir() + "/s", "--http", "", "--timeout", "1ms", "--nats-url", url},
			{"serve", "--data", t.TempDir(), "--advertise", url, "--nats-listen", "no address"},
			{"access", "users", "-", "--site", "east", "--follow", t.TempDir() + "/users", "--timeout", "1ms", "--nats-url", url},
		} {
			var out, messages bytes.Buffer
			if code := runCommand(t.Context(), args, strings.NewReader("gate UAE6U75S3VTPEAH4OQOVVE6SVITYCIIHPV4GXZDSAWAYHRWNF6YGNKPX"), &out, &messages); code == 0 {
				t.Errorf("%q: exit code 0", args)
			}
			if said := out.String() + messages.String(); strings.Contains(said, "s3cret") {
				t.Errorf("%q says %s", args, said)
			}
		}
	}
}

// TestHelpShowsNoPassword: the help shows what a flag is without being given, which for the address
// of NATS comes from the environment.
func TestHelpShowsNoPassword(t *testing.T) {
	t.Setenv("TIDEMARK_NATS_URL", "nats://ann:s3cret@127.0.0.1:1")
	var out, messages bytes.Buffer
	if code := runCommand(t.Context(), []string{"status", "--help"}, strings.NewReader(""), &out, &messages); code != 0 {
		t.Errorf("exit code %d: %s", code, &messages)
	}
	if said := out.String() + messages.String(); strings.Contains(said, "s3cret") || !strings.Contains(said, "nats://ann:xxxxx@127.0.0.1:1") {
		t.Errorf("the help says %s", said)
	}
}

func TestNATSURLFromAFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "url")
	if err := os.WriteFile(file, []byte("nats://ann:s3cret@127.0.0.1:1\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var messages strings.Builder
	code := runCommand(t.Context(), []string{"status", "--nats-url", "@" + file}, nil, &messages, &messages)
	if said := messages.String(); code != 6 || !strings.Contains(said, "nats://ann:xxxxx@127.0.0.1:1") {
		t.Errorf("exit code %d: %s", code, said)
	}
}

// testTimeouts returns the timeouts with which a test runs a command.
func testTimeouts(t testing.TB) server.Timeouts {
	return server.Timeouts{
		Timeouts: sitetest.Timeouts(t, program.DefaultTimeouts()),
		Journal:  sitetest.Timeouts(t, journal.DefaultTimeouts()),
		Replayer: sitetest.Timeouts(t, replayer.DefaultTimeouts()),
		Policy:   sitetest.Timeouts(t, policy.DefaultTimeouts()),
		Notifier: sitetest.Timeouts(t, notifier.DefaultTimeouts()),
	}
}

// Other tests run with other timeouts, and would not notice a change of those that users rely on.
func TestDefaultTimeouts(t *testing.T) {
	t.Parallel()
	to := server.DefaultTimeouts().Timeouts
	const want = "{NBDStop:15s ServiceStop:30s OtherStop:5s Monitor:5s Completion:2s NATSCheck:5s DashboardLookup:1s NBDHandshake:10s NBDDrain:5s " +
		"Embedder:5s Directories:20s GatewayOpen:30s Settle:5s Details:2s Loss:500ms OldCopies:5s}"
	if got := fmt.Sprintf("%+v", to); got != want {
		t.Errorf("the program runs with\n%s, want\n%s", got, want)
	}
	if to.NBDStop <= 2*to.NBDDrain {
		t.Error("an NBD server must have the time to drain its requests and close its devices")
	}
}

// runCommand executes one command line with the default timeouts, and returns its exit code.
func runCommand(ctx context.Context, args []string, in io.Reader, out, messages io.Writer) int {
	c := &cli{In: in, Out: out, Messages: messages, timeouts: server.DefaultTimeouts()}
	return c.runLine(ctx, args)
}
