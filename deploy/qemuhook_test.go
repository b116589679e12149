package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
)

const (
	plainDomain = "<domain>\n  <uuid>u</uuid>\n</domain>\n"
	// It has what a careless read or printf would change, and its label is in a last line without an end.
	protectedDomain = "<domain>\n  <title>a\\n %s * $HOME \\\n\n\tü </title>\n<t:guest xmlns:t='urn:tidemark:guest:1'/></domain>"
)

// hookHost is a folder that stands for a host whose only programs are those that a test puts there.
type hookHost struct {
	t             *testing.T
	shell, folder string
}

func eachShell(t *testing.T, test func(t *testing.T, h hookHost)) {
	for _, name := range []string{"dash", "bash"} {
		t.Run(name, func(t *testing.T) {
			shell, err := exec.LookPath(name)
			if err != nil {
				tier.Missing(t, name+" is not installed")
			}
			test(t, hookHost{t, shell, t.TempDir()})
		})
	}
}

func (h hookHost) write(name, text string) {
	if err := os.WriteFile(filepath.Join(h.folder, name), []byte(text), 0o600); err != nil {
		h.t.Fatal(err)
	}
}

// run runs the hook after some shell code, which may define env.
func (h hookHost) run(before, xml, operation string) (string, error) {
	script, err := os.ReadFile("libvirt/qemu-hook")
	if err != nil {
		h.t.Fatal(err)
	}
	here := strings.NewReplacer("/usr/local/bin:/usr/bin", "/nowhere", "/etc/tidemark/", "./", "/var/lib/libvirt/tidemark/", "./")
	cmd := exec.CommandContext(h.t.Context(), h.shell, "-c", before+"\n"+here.Replace(string(script)), "hook", "our web", operation, "begin", "-")
	cmd.Dir, cmd.Env, cmd.Stdin = h.folder, []string{"PATH=/nowhere"}, strings.NewReader(xml)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func TestHookWithoutProgramsRefusesOnlyProtectedGuests(t *testing.T) {
	eachShell(t, func(t *testing.T, h hookHost) {
		for _, operation := range []string{"prepare", "restore", "migrate"} {
			if out, err := h.run("", protectedDomain, operation); err == nil {
				t.Errorf("%s admits a protected guest: %s", operation, out)
			}
		}
		if out, err := h.run("", protectedDomain, "reconnect"); err != nil || out != "" {
			t.Errorf("reconnect: %v: %s", err, out)
		}
		for _, operation := range []string{"prepare", "start", "started", "restore", "migrate", "reconnect", "release"} {
			for _, xml := range []string{plainDomain, ""} {
				if out, err := h.run("", xml, operation); err != nil || out != "" {
					t.Errorf("%s of %q: %v: %s", operation, xml, err, out)
				}
			}
		}
		h.write("old-x@our web", "")
		if out, err := h.run("", plainDomain, "prepare"); err != nil {
			t.Errorf("a domain that has only a guest's name: %v: %s", err, out)
		}
		h.write("protected-u", "")
		if out, err := h.run("", plainDomain, "prepare"); err == nil || !strings.Contains(out, "was redefined") {
			t.Errorf("a redefined guest: %v: %s", err, out)
		}
	})
}

func TestHookTellsOfEveryDomainThatStarts(t *testing.T) {
	const failing = `env() { echo "$@" >call; echo broken; echo broken >&2; return 1; }`
	eachShell(t, func(t *testing.T, h hookHost) {
		for _, operation := range []string{"start", "started", "release"} {
			if out, err := h.run(failing, plainDomain, operation); err != nil || out != "" {
				t.Errorf("a failure at %s affects an unprotected domain: %v: %s", operation, err, out)
			}
			call, err := os.ReadFile(filepath.Join(h.folder, "call"))
			if want := "timeout 10 tidemark guest hook -- our web " + operation + " begin -\n"; string(call) != want {
				t.Errorf("it runs %q, want %q: %v", call, want, err)
			}
		}
	})
}

func TestHookAsksAboutARenamedGuest(t *testing.T) {
	const refusing = `env() { return 5; }`
	eachShell(t, func(t *testing.T, h hookHost) {
		h.write("old-x@52:54:00:00:00:01", "")
		for mac, refused := range map[string]bool{"52:54:00:00:00:01": true, "52:54:00:00:00:02": false} {
			if out, err := h.run(refusing, plainDomain+"<mac address='"+mac+"'/>", "prepare"); (err != nil) != refused {
				t.Errorf("a domain with the address %s: %v: %s", mac, err, out)
			}
		}
	})
}

func TestHookPassesOnItsInputAndTheWait(t *testing.T) {
	const echo = `env() { printf '%s|' "$@"; while IFS= read -r got; do printf '%s\n' "$got"; done; }`
	eachShell(t, func(t *testing.T, h hookHost) {
		expect := func(settings, flag string) {
			want := "tidemark|guest|hook|" + flag + "--|our web|prepare|begin|-|" + protectedDomain + "\n"
			if got, err := h.run(echo, protectedDomain, "prepare"); err != nil || got != want {
				t.Errorf("with %q, the program gets %q, want %q: %v", settings, got, want, err)
			}
		}
		expect("no file", "")
		for settings, flag := range map[string]string{
			"#TIDEMARK_GUEST_WAIT=1m\nOTHER=2m\n":                 "",
			"TIDEMARK_GUEST_WAIT=1m\nTIDEMARK_GUEST_WAIT=\n":      "",
			"TIDEMARK_GUEST_WAIT=1m\nTIDEMARK_GUEST_WAIT=1m30.5s": "--wait|1m30.5s|",
			"TIDEMARK_GUEST_WAIT= \"2m\"\r\nOTHER=3m\r\n":         "--wait|2m|",
			"TIDEMARK_GUEST_WAIT='2m'\n":                          "--wait|2m|",
		} {
			h.write("guest.env", settings)
			expect(settings, flag)
		}
	})
}
