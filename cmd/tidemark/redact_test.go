package main

import (
	"bytes"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
)

// TestPasswordsAreNotShown: whatever is wrong with an URL, its password is in no message.
func TestPasswordsAreNotShown(t *testing.T) {
	sitetest.Long(t)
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
