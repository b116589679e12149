package guest

import (
	"context"
	"encoding/xml"
	"fmt"
	"slices"

	"tidemark/internal/base/fault"
	"tidemark/internal/guest/isolation"
)

// isolatedCard is an interface of a drill's copy in an isolated network. Only a running domain names its devices.
type isolatedCard struct {
	Filter *struct{} `xml:"filterref"`
	Source struct {
		Bridge string `xml:"bridge,attr"`
	} `xml:"source"`
	Target struct {
		Dev string `xml:"dev,attr"`
	} `xml:"target"`
}

// isolatedCards returns the interfaces that must not reach the host. A drill gives those a filter of libvirt's, and
// removes any from the others.
func (d domain) isolatedCards() ([]isolatedCard, error) {
	if !d.label().Drill {
		return nil, nil
	}
	var parsed struct {
		Cards []isolatedCard `xml:"devices>interface"`
	}
	err := xml.Unmarshal([]byte(d.text), &parsed)
	return slices.DeleteFunc(parsed.Cards, func(c isolatedCard) bool { return c.Filter == nil }), err
}

// isolate cuts a drill's copy off from this host, and notes that for [starter.checkIsolated]. It is the hook's job,
// because the drill may run on another machine, and a kept copy may be started again without it.
func (h *hook) isolate(ctx context.Context) error {
	cards, err := h.domain.isolatedCards()
	if err != nil || len(cards) == 0 {
		return err
	}
	for _, card := range cards {
		if err := isolation.Isolate(card.Source.Bridge, card.Target.Dev); err != nil {
			return fmt.Errorf("%s cannot be isolated, which needs the kernel's modules sch_ingress and cls_bpf: %w", h.domain.Name, err)
		}
	}
	return h.files.Touch(ctx, h.permits.noteFile(isolatedNote))
}

// checkIsolated fails for a drill's paused copy that the hook has not isolated. p is what the host has for it.
func (s *starter) checkIsolated(ctx context.Context, p *permits) error {
	if !s.options.Drill || slices.Contains(p.notes, isolatedNote) {
		return nil
	}
	d, err := inspect(ctx, s.result.Domain)
	if err != nil {
		return err
	}
	if cards, err := d.isolatedCards(); err != nil || len(cards) == 0 {
		return err
	}
	return fault.New(fault.NotReady, "%s was not booted, because the host %s has not isolated its network: that needs this version of Tidemark there, and its hook",
		s.result.Name, s.result.Host)
}
