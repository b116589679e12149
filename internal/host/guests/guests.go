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
	"tidemark/internal/base/prose"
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

// StoredIn returns what the metadata of a guest's record say: which hypervisor may run the guest (the holder), and
// which of its disks are unprotected. name and role are those of the directory here. Values that were written for
// another directory are ignored.
func StoredIn(metadata map[string]string, name events.DirectoryName, role events.Role) (s Stored) {
	// Each value begins with the name of the directory that it was written for. A clone inherits the metadata but does
	// not have the guest, so own returns "" for a value with another name.
	own := func(key string) string {
		pool, _, _ := strings.Cut(metadata[key], "/")
		// Only a primary compares the pool too, because a replica's pool may have another name than the primary's.
		if role == events.Master {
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

// plain makes a text from a hypervisor safe to show in a message. Operators paste the commands that they find in
// messages, so the text must not look like a command. It is shortened, loses its backquotes and unprintable characters,
// and has "tidemark " capitalised.
func plain(text string) string {
	shortened := fmt.Sprintf("%.*s", textRunesMax, text)
	printable := strings.Map(func(r rune) rune {
		if r == '`' || !strconv.IsPrint(r) {
			return '?'
		}
		return r
	}, shortened)
	return strings.ReplaceAll(printable, "tidemark ", "Tidemark ")
}

// oneWord makes a host's name safe to show in a message: it shortens the name, and replaces all but letters, digits and
// "._-" with "?". Advice to the operator puts the name right before a command, without quotes, so the name must stay
// one word.
func oneWord(name string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("._-", r) {
			return r
		}
		return '?'
	}, plain(name))
}

// plainHolder applies [plain] to the texts of a holder.
func plainHolder(h api.GuestHolder) api.GuestHolder {
	h.UUID = plain(h.UUID)
	h.Token = plain(h.Token)
	h.Host = oneWord(h.Host)
	h.Left = api.Departure(plain(string(h.Left)))
	if plain(h.Domain) != h.Domain {
		h.Domain = h.UUID // virsh takes the UUID in place of the name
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

// Relay stores the reports that hypervisors have sent directly to another site, and that this site has received in that
// site's status. It skips reports that have expired, or that were themselves relayed.
func (r *Reports) Relay(theirs api.GuestStatus, now time.Time) {
	for _, report := range theirs.Reports {
		if !report.Relayed && report.AgeSeconds >= 0 && report.AgeSeconds < lifetime.Seconds() {
			report.Relayed = true
			age := time.Duration(report.AgeSeconds * float64(time.Second))
			r.add(report, now.Add(-age))
		}
	}
}

// add stores a hypervisor's report about the guest, made at the given time, in place of the same machine's last report.
// A report that another site has relayed replaces a report that came directly only if the direct report is older by
// more than one reporting interval.
func (r *Reports) add(report api.GuestReport, at time.Time) {
	report.GuestHolder = plainHolder(report.GuestHolder)
	report.Machine = plain(report.Machine)
	report.Unprotected = plain(report.Unprotected)
	report.Gateway.Apart = plain(report.Gateway.Apart)
	troubles := report.Troubles[:min(len(report.Troubles), troublesMax)]
	report.Troubles = lists.Map(troubles, func(t api.GuestTrouble) api.GuestTrouble {
		return api.GuestTrouble{Condition: plain(t.Condition), Detail: prose.Plain(plain(t.Detail.String()))}
	})

	r.mu.Lock()
	defer r.mu.Unlock()
	r.all = slices.DeleteFunc(r.all, func(h heard) bool { return at.Sub(h.at) > lifetime })
	i := slices.IndexFunc(r.all, func(h heard) bool { return h.Machine == report.Machine && h.UUID == report.UUID })
	switch {
	case i < 0 && len(r.all) < hostsMax:
		r.all = append(r.all, heard{report, at})
	case i < 0: // there is no room
	case !report.Relayed, r.all[i].Relayed, at.Sub(r.all[i].at) > api.GuestReportInterval:
		r.all[i] = heard{report, at}
	}
}

// Status describes the directory's guest from its stored record and the hypervisors' recent reports. stored is zero
// while the copy is not open. A primary expects a report from the holder, the hypervisor that the record allows to run
// the guest, and so notes since when the record has named that holder.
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
		sameGuest := stored.UUID == "" || h.UUID == stored.UUID
		if age := now.Sub(h.at); age <= lifetime && sameGuest {
			h.AgeSeconds = age.Seconds()
			recent = append(recent, h.GuestReport)
		}
	}
	slices.SortFunc(recent, func(a, b api.GuestReport) int { return strings.Compare(a.Host+" "+a.Machine, b.Host+" "+b.Machine) })
	reportIsDue := role == events.Master && now.Sub(r.awaitedSince) > lifetime
	return conclude(stored, recent, reportIsDue)
}

// conclude derives a guest's status from its stored record and the hypervisors' recent reports. The report of the
// holder, the host that may run the guest, overrides the record. due is true if the holder should have reported by now;
// without its report, the guest then counts as unwatched. Twice lists the reports of hosts that have run the guest at
// the same time.
func conclude(stored Stored, recent []api.GuestReport, due bool) api.GuestStatus {
	s := api.GuestStatus{
		GuestHolder: stored.GuestHolder, Unprotected: stored.Unprotected, Unwatched: due && stored.Host != "", Reports: recent,
		LeftOff: due && stored.Surrendered,
	}
	if r, found := holderAmong(recent, stored.GuestHolder); found {
		s.GuestHolder = r.GuestHolder
		// The disks count as protected only if both the report and the record say so.
		s.Unprotected = cmp.Or(r.Unprotected, stored.Unprotected)
		s.Unwatched, s.LeftOff = false, false
		// The report does not show that the unprotected disks have replaced the guest's images. Only `guest sync` sees
		// that, and stores it as Redefined, so the stored value stays.
		if r.Unprotected != "" && stored.Left == api.Redefined {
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

// holderAmong returns the report of the hypervisor that may run the guest. That is the report with the permit that the
// guest's record names (stored).
//
// If there is no such report, it returns the report with the latest permit that is newer than the stored permit. A
// newer permit may come from a migration that `guest sync` has not stored yet, but also from a history that was given
// up. It therefore counts only while the guest runs at that hypervisor, or while no record is known.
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

// ranTogether reports whether two machines have run the same guest at the same time. It compares the periods, because the
// last report of a host that has died still says that the guest runs.
func ranTogether(a, b api.GuestReport) bool {
	// Both are in seconds before now.
	laterStart := min(a.AgeSeconds+a.RunningSeconds, b.AgeSeconds+b.RunningSeconds)
	earlierEnd := max(a.AgeSeconds, b.AgeSeconds)
	overlap := laterStart - earlierEnd
	return a.UUID == b.UUID && a.Machine != b.Machine && overlap >= overlapMin.Seconds()
}
