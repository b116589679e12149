package guest

import (
	"fmt"
	"strings"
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

func TestOnlyADraftIsBuiltWhenNoFirmwareFits(t *testing.T) {
	stored, err := definition.Parse(`<domain type='kvm'><memory>1</memory><os><type>hvm</type><loader type='pflash'>/root/secret</loader></os></domain>`)
	if err != nil {
		t.Fatal(err)
	}
	s, o := starter{}, definition.Options{Name: "web", UUID: webUUID, Variables: make([]byte, 512)}
	if _, err := s.buildStored(stored, &o); !strings.Contains(fmt.Sprint(err), "no UEFI firmware") {
		t.Fatalf("a start: %v", err)
	}
	s.lenient = true
	draft, err := s.buildStored(stored, &o)
	if err != nil || !strings.Contains(draft.XML, "firmware='efi'") || strings.Contains(draft.XML, "secret") || len(s.result.Warnings) != 1 {
		t.Fatalf("a draft: %v, %q, %s", err, s.result.Warnings, draft.XML)
	}
}
