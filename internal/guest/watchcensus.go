package guest

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/vfs"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/proto/api"
)

const (
	// homeNote has a [home], for the time when the domain has lost its label, or is gone.
	homeNote     = "home"
	homeBytesMax = 16 << 10
)

// home says where a guest belongs.
type home struct {
	Directory string `json:"directory"`
	Domain    string `json:"domain"`
}

// sighting is a report about a guest, with the directory that it is for.
type sighting struct {
	api.GuestReport
	directory string
	socket    string // of its gateway
}

// census finds out what the host has to report.
type census struct {
	files localFiles
	// These are by UUID.
	homes   map[string]home
	running map[string]time.Time // since when
}

// take returns a report for each protected guest of the host, including a guest whose permit is here although its
// domain is gone or has lost Tidemark's label. It leaves out the guests of drills and those on a backup. So that a
// guest can be recognized without its label, take also writes a marker for the hook and, if the host has a permit, a
// note of the guest's directory. If those writes fail, as on a full disk, the reports are still complete.
func (c *census) take(ctx context.Context, domains []watched, troubles []Trouble, now time.Time) ([]sighting, error) {
	names, err := c.files.List(ctx, permitFolder)
	if err = vfs.IgnoreMissing(err); err != nil {
		return nil, err
	}
	held := latestPermits(names)
	homes := map[string]home{}
	running := map[string]time.Time{}
	for uuid := range held {
		if h := c.homeOf(ctx, uuid); h.Directory != "" {
			homes[uuid] = h
		}
	}

	for _, d := range domains {
		switch {
		case d.lasting():
			h := home{Directory: d.label().Directory, Domain: d.Name}
			hasPermit := held[d.UUID].Epoch > 0
			noted := homes[d.UUID] == h && slices.Contains(names, d.UUID+"-"+homeNote)
			if hasPermit && !noted {
				text, _ := json.Marshal(h) // strings always encode
				err = errors.Join(err, c.files.write(homeFile(d.UUID), text))
			}
			homes[d.UUID] = h
			err = errors.Join(err, setMarker(ctx, c.files, names, d.defined))
		case d.live.lasting(): // only the running domain still has its label
			homes[d.UUID] = home{Directory: d.live.label().Directory, Domain: d.Name}
		case d.protected(): // it belongs to a drill, or runs on a backup
			delete(homes, d.UUID)
		}

		if d.state == hypervisor.Running {
			since, known := c.running[d.UUID]
			if !known {
				since = now
			}
			running[d.UUID] = since
		}
	}
	c.homes = homes
	c.running = running

	sightings := lists.Map(slices.Sorted(maps.Keys(homes)), func(uuid string) sighting {
		d, _ := lists.Find(domains, func(d watched) bool { return d.UUID == uuid })
		s := sight(d, homes[uuid], troubles)
		s.UUID = uuid
		s.Epoch = held[uuid].Epoch
		s.Token = held[uuid].Token
		if since, runs := running[uuid]; runs {
			s.RunningSeconds = now.Sub(since).Seconds()
		}
		return s
	})
	return sightings, err
}

func homeFile(uuid string) string { return (&permits{uuid: uuid}).noteFile(homeNote) }

// homeOf returns the directory and domain name of the guest with a UUID, from memory or from the host's note. The
// result is zero if neither has them.
func (c *census) homeOf(ctx context.Context, uuid string) home {
	h, known := c.homes[uuid]
	if !known {
		// If the note is missing or unreadable, h stays zero. Only `guest sync` can then find the guest's directory.
		text, _ := c.files.Read(ctx, homeFile(uuid), homeBytesMax)
		_ = json.Unmarshal(text, &h)
	}
	return h
}

// sight builds the report about one guest for the sites. d is its domain, or zero if the domain is gone. h names its
// directory and domain, and selects the guest's entries among troubles.
func sight(d watched, h home, troubles []Trouble) sighting {
	s := sighting{directory: h.Directory, socket: d.live.label().Gateway}
	s.Stopped = d.state == hypervisor.Stopped
	s.Exposed = !s.Stopped && d.live.exposed()
	s.Domain = h.Domain
	s.Left = d.departure()
	if s.Left == "" {
		s.Unprotected = strings.Join(d.unprotectedDisks(d.live), ", ")
	}
	for _, t := range troubles {
		if t.Domain == h.Domain && t.Directory == h.Directory {
			s.Troubles = append(s.Troubles, api.GuestTrouble{Condition: string(t.Kind), Detail: t.Detail})
		}
	}
	return s
}
