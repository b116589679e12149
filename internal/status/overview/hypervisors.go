package overview

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// HypervisorsOf sums up what hypervisors have reported about the guests of some directories.
func HypervisorsOf(directories []api.ReportedStatus) []api.Hypervisor {
	var all []api.Hypervisor
	for _, d := range directories {
		for _, r := range d.Guest.Reports {
			h := api.Hypervisor{Host: r.Host, Gateway: r.Gateway}
			if r.Exposed {
				h.Exposed = []string{r.Domain}
			}
			for _, t := range r.Troubles {
				switch t.Condition {
				case api.NoteApart:
					h.Apart = []string{r.Domain}
				case api.NoteUnprotected:
					h.Unprotected = append(h.Unprotected, strings.Split(t.Detail.String(), "/")...)
				}
			}
			all = append(all, h)
		}
	}
	return mergeHypervisors(all)
}

// mergeHypervisors merges the entries that describe the same host, and returns them sorted by host. A merged entry has
// the first known place of the host's gateway, and each domain of a list once.
func mergeHypervisors(all []api.Hypervisor) (merged []api.Hypervisor) {
	byHost := map[string]api.Hypervisor{}
	for _, h := range all {
		known := byHost[h.Host]
		known.Host = h.Host
		known.Gateway = cmp.Or(known.Gateway, h.Gateway)
		known.Exposed = append(known.Exposed, h.Exposed...)
		known.Apart = append(known.Apart, h.Apart...)
		known.Unprotected = append(known.Unprotected, h.Unprotected...)
		byHost[h.Host] = known
	}
	for _, host := range slices.Sorted(maps.Keys(byHost)) {
		h := byHost[host]
		for _, names := range []*[]string{&h.Exposed, &h.Apart, &h.Unprotected} {
			slices.Sort(*names)
			*names = slices.Compact(*names)
		}
		merged = append(merged, h)
	}
	return merged
}

// ExposureNotes returns a note for each hypervisor that has exposed guests, which would get I/O errors in an
// outage. The notes have the type [Cause], so that they can be shown among the problems, but they have the lowest
// rank.
func ExposureNotes(all []api.Hypervisor) (notes []Cause) {
	for _, h := range all {
		if len(h.Exposed) == 0 {
			continue
		}
		risk := "a long outage, or before libvirt 9.2 a restart of its gateway,"
		if h.Gateway.InSite {
			risk = "a long outage, or before libvirt 9.2 a restart of its gateway or its site,"
		}
		note := Cause{
			Condition: "exposed guests", Rank: condition.Noted, What: "host " + h.Host,
			Message: prose.Sprintf("%s would give I/O errors to these exposed guests: %s", risk, strings.Join(h.Exposed, ", ")),
		}
		reload := hints.Remedy{
			Purpose: prose.Sprintf("at host %s, save and restore them, which pauses each", h.Host), Steps: hints.Line{hints.Reload(h.Exposed...)},
		}
		notes = append(notes, note.With(reload))
	}
	return notes
}

// DomainNotes returns the notes about each hypervisor's domains that are not protected, or that run apart from their disks.
func DomainNotes(all []api.Hypervisor) (notes []Cause) {
	for _, h := range all {
		if len(h.Unprotected) > 0 {
			notes = append(notes, Cause{
				Condition: "unprotected domains", Rank: condition.Noted, What: "host " + h.Host,
				Message: prose.Sprintf("these domains are not protected: %s; there, run `guest protect` or `guest exclude` for each", strings.Join(h.Unprotected, ", ")),
				Command: "tidemark help guest protect",
			})
		}
		if len(h.Apart) > 0 {
			notes = append(notes, Cause{
				Condition: "guests apart", Rank: condition.Noted, What: "host " + h.Host,
				Message: prose.Sprintf("the disks of these guests are at the other site, so they need both hosts: %s; a fail-over to this host's site brings them",
					strings.Join(h.Apart, ", ")),
				Command: "tidemark help failover",
			})
		}
	}
	return notes
}

// GatewaysAdmittingQemu names the gateways of some directories whose TCP listeners the qemus of guests can use.
func GatewaysAdmittingQemu(all []api.ReportedStatus) (names []string) {
	for _, d := range all {
		for _, name := range d.AdmitQemu {
			names = append(names, "gateway "+name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// ConfinementNotes returns a note if there are processes, named as in [api.Report].AdmitQemu, at which a guest's qemu can
// open the disks of other guests.
func ConfinementNotes(processes []string) []Cause {
	if len(processes) == 0 {
		return nil
	}
	return []Cause{{
		Condition: "unconfined guests", Rank: condition.Noted, What: Some(processes, namesShown),
		Message: "guests are not confined: --allow-group or --insecure admits qemu's user over TCP, so each qemu can open every disk there; " +
			"give the guests a gateway's socket instead",
		Command: "tidemark help guest protect",
	}}
}

// GatewayPlaces returns lines that say whether each hypervisor's gateway runs in the site's process or in its own
// process, and why. Hypervisors with the same answer share a line.
func GatewayPlaces(all []api.Hypervisor) []string {
	var places []api.GatewayPlace
	hosts := map[api.GatewayPlace][]string{}
	for _, h := range all {
		if h.Gateway == (api.GatewayPlace{}) {
			continue
		}
		if hosts[h.Gateway] == nil {
			places = append(places, h.Gateway)
		}
		hosts[h.Gateway] = append(hosts[h.Gateway], h.Host)
	}
	return lists.Map(places, func(p api.GatewayPlace) string {
		where := "in the site's process, as it is set up"
		if !p.InSite {
			where = "in its own process, because " + p.Apart
		}
		return "gateway at " + Some(hosts[p], namesShown) + ": " + where
	})
}
