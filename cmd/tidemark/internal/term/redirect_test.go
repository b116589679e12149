package term

import (
	"strings"
	"testing"
)

func TestCommandsInJSONNameTheirSite(t *testing.T) {
	const command = "tidemark failback vms"
	for key, value := range map[string]any{"do": command, "advice": command, "command": command, "commands": []string{command}, "name": command} {
		var out strings.Builder
		c := Console{Out: &out, Format: FormatJSON, Redirect: strings.NewReplacer("tidemark ", "tidemark --context east ").Replace}
		if err := c.Show(map[string]any{key: value}, nil); err != nil {
			t.Fatal(err)
		}
		if got, want := strings.Contains(out.String(), "--context east"), key != "name"; got != want {
			t.Errorf("the command names its site: %t, want %t:\n%s", got, want, &out)
		}
	}
}
