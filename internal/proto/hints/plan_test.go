package hints

import (
	"strings"
	"testing"

	"tidemark/internal/base/prose"
)

func TestWithPlan(t *testing.T) {
	files := map[string]string{"vms": "/our plan.toml", "vms/it's": "/our plan.toml"}
	for _, text := range []string{ // ^ is where the plan belongs
		"tidemark failover^ vms --force --dry-run && tidemark failover other --force",
		"if it is gone: tidemark failover^ --force vms, or wait",
		`tidemark --nats-url tls://east:4222 failback^ 'vms/it'\''s'`,
		"run `tidemark failover --force` here, or tidemark mirror status vms",
	} {
		got := WithPlan(prose.Read(strings.ReplaceAll(text, "^", "")), func(scope string) string { return files[scope] }).String()
		if want := strings.ReplaceAll(text, "^", " --plan '/our plan.toml'"); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
