package cli

import (
	"net"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/harness/sitetest/tier"
)

// completed returns the candidates for the last word of line, followed by cobra's directive.
func completed(t *testing.T, line string) string {
	_, out, _ := tidemark(t, "", strings.Split("__complete "+line, " ")...)
	return term.OneLine(out)
}

func TestCompletionOfNames(t *testing.T) {
	tier.Medium(t)
	at := func(site string) string {
		return "--timeout " + testTimeout.String() + " --nats-url " + startServe(t, "--data", t.TempDir(), "--site", site, "--node", "n1").values["nats"] + " "
	}
	east, west, token := at("east"), at("west"), filepath.Join(t.TempDir(), "token")
	for _, command := range []string{
		east + "pool create vms", east + "pool create lab", east + "pool create gone", east + "pool rm gone", east + "pool ls",
		east + "image create vms/db/disk --size 1MiB", east + "snap create vms/db@nightly", east + "mirror peer create-token vms --out " + token,
		west + "pool create vms", west + "mirror peer import-token vms --token-file " + token,
	} {
		if code, _, messages := tidemark(t, "", strings.Fields(command)...); code != 0 {
			t.Fatalf("%s: %s", command, messages)
		}
	}
	for line, want := range map[string]string{
		east + "pool rm ":                          "lab vms :4",
		east + "pool rm vms ":                      ":4",
		east + "pool create ":                      ":4",
		east + "dir info v":                        "vms/db :4",
		east + "mirror status v":                   "vms vms/db :4",
		east + "image create v":                    "vms/ vms/db/ :6",
		east + "image info vms/db/d":               "vms/db/disk :4",
		east + "snap create v":                     "vms/db/disk@ vms/db@ :6",
		east + "snap rollback ":                    "vms/db/disk@nightly vms/db@nightly :4",
		east + "job info v":                        "vms/db vms/db/disk :4",
		east + "commit vms/db/disk --top ":         "nightly :4",
		east + "flatten vms/db/disk --on-error re": "report retry :4",
		east + "snap rm vms/db@":                   "vms/db@nightly :4",
		east + "mirror discard --node ":            "n1 :4",
		west + "mirror peer rm vms ":               "east :4",
		west + "mirror add vms/":                   "vms/db :4",
		west + "mirror resync vms/db --keep ":      "east west :4",
	} {
		if got := completed(t, line); got != want {
			t.Errorf("%q: %q, want %q", line, got, want)
		}
	}
	if got := completed(t, east+"journal disconnect vms/db --client "); got != "east.n1 :4" {
		t.Errorf("clients: %q", got)
	}
}

func TestCompletionWithoutASite(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	t.Setenv("TIDEMARK_NATS_URL", "nats://"+silent.Addr().String())
	for line, want := range map[string]string{
		"image info --timeout 10ms ":   ":4",
		"pool ls -o ":                  "json table :4",
		"serve --services journal,p":   "journal,policy :4",
		"serve --data ":                ":16",
		"serve --config ":              ":0",
		"journal export vms/a ":        ":0",
		"access key a.nk ":             ":0",
		"image feature enable vms/a l": "local :4",
	} {
		if got := completed(t, line); got != want {
			t.Errorf("%q: %q, want %q", line, got, want)
		}
	}
	if got := completed(t, "serve --"); strings.Contains(got, "`") || !strings.Contains(got, "--creds") {
		t.Errorf("flags: %s", got)
	}
}
