package api

import (
	"time"

	"tidemark/internal/base/prose"
	"tidemark/internal/proto/rpc"
)

// GuestTell gives the host of any copy of a directory a hypervisor's report, in place of that hypervisor's last one. It
// is kept in memory, so it is no write.
var GuestTell = OfHost[GuestReport, Nothing]("guest.report", rpc.Plain, Gateway)

// GuestReportInterval is how often a hypervisor repeats a report that has not changed.
const GuestReportInterval = 10 * time.Second

// KeyGuestHolder is the key, in the metadata of [GuestImage], whose value is the directory's name, ": " and a
// [GuestHolder] as JSON. It tells a site whose reports to expect, and stands in for them at a site that gets none.
const KeyGuestHolder = "tidemark.guest.holder"

// Departure says how a domain has left its directory.
type Departure string

// The departures.
const (
	Undefined Departure = "undefined"
	Redefined Departure = "redefined" // without its label
)

// GuestHolder describes a guest at one hypervisor.
type GuestHolder struct {
	UUID   string `json:"uuid"`
	Domain string `json:"domain"`
	Host   string `json:"host"` // empty if no host may run it
	// Token and Epoch are those of the host's latest permit, if it has one.
	Token string    `json:"token,omitempty"`
	Epoch uint32    `json:"epoch"`
	Left  Departure `json:"left,omitempty"`
	// Surrendered is set while the guest is protected, but its last host has given it up. Only the metadata have it.
	Surrendered bool `json:"surrendered,omitempty"`
}

// GuestReport is what a hypervisor says about a guest.
type GuestReport struct {
	GuestHolder
	Machine string `json:"machine"` // tells hosts of one name apart
	// RunningSeconds is for how long the guest has been seen to run without a pause; zero if it does not run.
	RunningSeconds float64        `json:"running_seconds,omitempty"`
	Unprotected    string         `json:"unprotected_disks,omitempty"`
	Troubles       []GuestTrouble `json:"troubles,omitempty"`
	Stopped        bool           `json:"stopped,omitempty"`
	// Exposed is set while a long outage would give the guest I/O errors.
	Exposed bool         `json:"exposed,omitempty"`
	Gateway GatewayPlace `json:"gateway,omitzero"`

	// A site sets these. A relayed report has come from another primary.
	AgeSeconds float64 `json:"age_seconds,omitempty"`
	Relayed    bool    `json:"relayed,omitempty"`
}

// GatewayPlace says in which process a gateway runs. It is zero if that is not known.
type GatewayPlace struct {
	InSite bool   `json:"in_site,omitempty"`
	Apart  string `json:"apart,omitempty"` // why it runs in its own
}

// Hypervisor sums up the recent reports of one host.
type Hypervisor struct {
	Host    string       `json:"host"`
	Gateway GatewayPlace `json:"gateway,omitzero"`
	Exposed []string     `json:"exposed_guests,omitempty"` // their domains
	// Apart are the domains whose primary is not at this host's site, and Unprotected those that are neither protected nor excluded.
	Apart       []string `json:"guests_apart,omitempty"`
	Unprotected []string `json:"unprotected_domains,omitempty"`
}

// A hypervisor's notes travel as troubles of these kinds. Release 0.6.0 ignores those, but would refuse a further field.
const (
	NoteApart = "note_apart"
	// NoteUnprotected has names of the host's unprotected domains as its detail, with slashes between them.
	NoteUnprotected = "note_unprotected"
)

// GuestTrouble is a condition that a hypervisor has found.
type GuestTrouble struct {
	Condition string     `json:"condition"`
	Detail    prose.Text `json:"detail,omitempty"`
}

// GuestStatus is what a site knows of a directory's guest.
type GuestStatus struct {
	// GuestHolder is about the host that may run the guest.
	GuestHolder
	// Unprotected names the disks outside the directory.
	Unprotected string `json:"unprotected_disks,omitempty"`
	// Unwatched is set at a primary to which that host does not report.
	Unwatched bool `json:"unwatched,omitempty"`
	// LeftOff is set at a primary whose guest has been surrendered for longer than a move takes.
	LeftOff bool `json:"left_off,omitempty"`
	// Reports are the recent ones, by host. Twice has those of the hosts that run the guest at the same time.
	Reports []GuestReport `json:"reports,omitempty"`
	Twice   []GuestReport `json:"twice,omitempty"`
}
