// Package guests keeps what hypervisors report about a directory's guest, and draws the conclusions.
//
// Reports live in memory and expire, so one that is no longer true cannot stay. What must outlast a restart, or reach a
// site that gets no reports, is in the metadata that `guest sync` stores. Only durations cross machines, so their clocks
// need not agree.
package guests

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
)

const (
	// lifetime is how long a report counts, and how long a primary waits for the first.
	lifetime = 6 * api.GuestReportInterval
	// overlapMin is for how long two hosts must have run a guest together. Less may be a move whose reports were late.
	overlapMin = 8 * time.Second

	hostsMax     = 64
	troublesMax  = 16
	textRunesMax = 300
)

// Stored is what a directory's metadata say about its guest.
type Stored struct {
	api.GuestHolder
	Unprotected string
}

// StoredIn reads the metadata of a guest's record.
func StoredIn(metadata map[string]string, name events.DirectoryName, role events.Role) (s Stored) {
	// A value begins with the directory's name, because a clone inherits it, but not the guest.
	own := func(key string) string {
		pool, _, _ := strings.Cut(metadata[key], "/")
		if role == events.Master { // a replica's pool may have another name
			pool = name.Pool
		}
		if value, found := strings.CutPrefix(metadata[key], pool+name.Path+": "); found {
			return value
		}
		return ""
	}
	var holder api.GuestHolder
	if json.Unmarshal([]byte(own(api.KeyGuestHolder)), &holder) == nil {
		s.GuestHolder = plainHolder(holder)
	}
	s.Unprotected = plain(own(api.KeyUnprotectedDisks))
	return s
}

// plain makes a sender's text safe for a message, in which readers look for commands to paste.
func plain(text string) string {
	return strings.ReplaceAll(strings.Map(func(r rune) rune {
		if r == '`' || !strconv.IsPrint(r) {
			return '?'
		}
		return r
	}, fmt.Sprintf("%.*s", textRunesMax, text)), "tidemark ", "Tidemark ")
}

// oneWord is for a host's name, which advice puts right before a command, without quotes.
func oneWord(name string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("._-", r) {
			return r
		}
		return '?'
	}, plain(name))
}

func plainHolder(h api.GuestHolder) api.GuestHolder {
	h.UUID, h.Token, h.Host, h.Left = plain(h.UUID), plain(h.Token), oneWord(h.Host), api.Departure(plain(string(h.Left)))
	if plain(h.Domain) != h.Domain {
		h.Domain = h.UUID // which virsh takes too
	}
	return h
}

type heard struct {
	api.GuestReport
	at time.Time
}

// Reports has the last report of each hypervisor. The zero value is ready, and safe for concurrent use.
type Reports struct {
	mu  sync.Mutex
	all []heard
	// awaited is the holder that the metadata have named since awaitedSince.
	awaited      api.GuestHolder
	awaitedSince time.Time
}

// Hear takes a hypervisor's report.
func (r *Reports) Hear(report api.GuestReport, now time.Time) {
	report.Relayed = false
	r.add(report, now)
}

// Relay takes the reports that another site has had at first hand.
func (r *Reports) Relay(theirs api.GuestStatus, now time.Time) {
	for _, report := range theirs.Reports {
		if !report.Relayed && report.AgeSeconds >= 0 && report.AgeSeconds < lifetime.Seconds() {
			report.Relayed = true
			r.add(report, now.Add(-time.Duration(report.AgeSeconds*float64(time.Second))))
		}
	}
}

func (r *Reports) add(report api.GuestReport, at time.Time) {
	report.GuestHolder, report.Machine, report.Unprotected = plainHolder(report.GuestHolder), plain(report.Machine), plain(report.Unprotected)
	report.Gateway.Apart = plain(report.Gateway.Apart)
	report.Troubles = lists.Map(report.Troubles[:min(len(report.Troubles), troublesMax)], func(t api.GuestTrouble) api.GuestTrouble {
		return api.GuestTrouble{Condition: plain(t.Condition), Detail: plain(t.Detail)}
	})
	r.mu.Lock()
	defer r.mu.Unlock()
	r.all = slices.DeleteFunc(r.all, func(h heard) bool { return at.Sub(h.at) > lifetime })
	switch i := slices.IndexFunc(r.all, func(h heard) bool { return h.Machine == report.Machine && h.UUID == report.UUID }); {
	case i < 0 && len(r.all) < hostsMax:
		r.all = append(r.all, heard{report, at})
	case i < 0:
	case !report.Relayed, r.all[i].Relayed, at.Sub(r.all[i].at) > api.GuestReportInterval:
		r.all[i] = heard{report, at}
	}
}

// Status describes the guest. stored is zero while the copy is not open.
func (r *Reports) Status(stored Stored, role events.Role, now time.Time) api.GuestStatus {
	r.mu.Lock()
	defer r.mu.Unlock()
	if stored.UUID != "" && stored.GuestHolder != r.awaited {
		r.awaited = stored.GuestHolder
		r.awaitedSince = now
	}
	var recent []api.GuestReport
	for _, h := range r.all {
		// Another UUID is that of a guest in an earlier directory of this name.
		if age := now.Sub(h.at); age <= lifetime && h.UUID == cmp.Or(stored.UUID, h.UUID) {
			h.AgeSeconds = age.Seconds()
			recent = append(recent, h.GuestReport)
		}
	}
	slices.SortFunc(recent, func(a, b api.GuestReport) int { return strings.Compare(a.Host+" "+a.Machine, b.Host+" "+b.Machine) })
	return conclude(stored, recent, role == events.Master && now.Sub(r.awaitedSince) > lifetime)
}

// conclude believes the host that may run the guest. due is set if that host should have reported by now.
func conclude(stored Stored, recent []api.GuestReport, due bool) api.GuestStatus {
	s := api.GuestStatus{GuestHolder: stored.GuestHolder, Unprotected: stored.Unprotected, Unwatched: due && stored.Host != "", Reports: recent}
	if r, found := holderAmong(recent, stored.GuestHolder); found {
		// A disk counts as protected only once the record has it.
		s.GuestHolder = r.GuestHolder
		s.Unprotected = cmp.Or(r.Unprotected, stored.Unprotected)
		s.Unwatched = false
		if r.Unprotected != "" && stored.Left == api.Redefined { // only a sync sees that such disks have replaced images
			s.Left = stored.Left
		}
	}
	for _, r := range recent {
		if slices.ContainsFunc(recent, func(other api.GuestReport) bool { return ranTogether(r, other) }) {
			s.Twice = append(s.Twice, r)
		}
	}
	return s
}

// holderAmong finds the report with the stored permit. A later permit may be that of a migration that no sync has stored
// yet, or else of a history that was given up. So it counts only while the guest runs there.
func holderAmong(recent []api.GuestReport, stored api.GuestHolder) (latest api.GuestReport, found bool) {
	for _, r := range recent {
		switch {
		case r.Token != "" && r.Token == stored.Token:
			return r, true
		case r.Epoch > max(stored.Epoch, latest.Epoch) && (r.RunningSeconds > 0 || stored.UUID == ""):
			latest = r
			found = true
		}
	}
	return latest, found
}

// ranTogether compares times, because the last report of a host that has died says that the guest runs.
func ranTogether(a, b api.GuestReport) bool {
	overlap := min(a.AgeSeconds+a.RunningSeconds, b.AgeSeconds+b.RunningSeconds) - max(a.AgeSeconds, b.AgeSeconds)
	return a.UUID == b.UUID && a.Machine != b.Machine && overlap >= overlapMin.Seconds()
}
