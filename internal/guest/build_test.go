package guest

import (
	"testing"

	"tidemark/internal/guest/definition"
)

func TestUnstoredTPMFailsChecksAndDrills(t *testing.T) {
	const text = `<domain><memory>1</memory><os><type>hvm</type></os><devices><tpm><backend type='emulator'><source/></backend></tpm></devices></domain>`
	stored, err := definition.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		starter
		fails, warns bool
	}{
		"check":     {starter: starter{options: StartOptions{DryRun: true}}, fails: true},
		"drill":     {starter: starter{options: StartOptions{Drill: true}}, fails: true},
		"start":     {warns: true},
		"fail-back": {starter: starter{options: StartOptions{DryRun: true}, local: defined{domain: domain{text: text}}}},
	} {
		if err := c.checkStateIsStored(stored); (err != nil) != c.fails || (len(c.result.Warnings) > 0) != c.warns {
			t.Errorf("%s: %v, %q", name, err, c.result.Warnings)
		}
	}
}
