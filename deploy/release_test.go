package deploy_test

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
)

// TestPackageVersionsAscend checks that dpkg and rpm take each later build as an upgrade.
func TestPackageVersionsAscend(t *testing.T) {
	history := []struct{ module, packaged string }{
		{"v0.0.0-20260101000000-ffffffffffff", "0.0.0~20260101000000.ffffffffffff"},
		{"v0.9.0", "0.9.0"},
		{"v0.9.0+dirty", "0.9.0+dirty"},
		{"v0.9.1-0.20260102000000-ffffffffffff", "0.9.1~~20260102000000.ffffffffffff"},
		{"v0.9.1-0.20260102000000-ffffffffffff+dirty", "0.9.1~~20260102000000.ffffffffffff+dirty"},
		{"v0.9.1-0.20260103000000-000000000000", "0.9.1~~20260103000000.000000000000"},
		{"v0.9.1-rc.2", "0.9.1~rc.2"},
		{"v0.9.1-rc.2+dirty", "0.9.1~rc.2+dirty"},
		{"v0.9.1-rc.2.0.20260104000000-aaaaaaaaaaaa", "0.9.1~rc.2.0.20260104000000.aaaaaaaaaaaa"},
		{"v0.9.1-rc.10", "0.9.1~rc.10"},
		{"v0.9.1", "0.9.1"},
		{"v0.10.0", "0.10.0"},
	}
	for _, v := range history {
		out, err := exec.Command("release/package-version", v.module).CombinedOutput()
		if err != nil || string(out) != v.packaged+"\n" {
			t.Errorf("%s becomes %q (%v), want %s", v.module, out, err, v.packaged)
		}
	}
	for tool, older := range map[string]string{
		"dpkg": "--compare-versions %s-1 lt %s-1",
		"rpm":  "--eval %%{lua:assert(rpm.vercmp('%s','%s')<0)}",
	} {
		t.Run(tool, func(t *testing.T) {
			if _, err := exec.LookPath(tool); err != nil {
				tier.Missing(t, err.Error())
			}
			for i, later := range history[1:] {
				args := strings.Fields(fmt.Sprintf(older, history[i].packaged, later.packaged))
				if out, err := exec.Command(tool, args...).CombinedOutput(); err != nil {
					t.Errorf("%s does not sort before %s: %v\n%s", history[i].packaged, later.packaged, err, out)
				}
			}
		})
	}
}

func TestPackageVersionRefusesOtherText(t *testing.T) {
	for _, text := range []string{"", "(devel)", "1.2.3", "v1.2", "v1.2.3-rc 1"} {
		out, err := exec.Command("release/package-version", text).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "is not a version") {
			t.Errorf("%q becomes %q (%v)", text, out, err)
		}
	}
}
