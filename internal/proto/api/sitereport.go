package api

import "tidemark/events"

// RefusedSitesMax bounds the sites in a [SiteReport].
const RefusedSitesMax = 8

// SiteReport tells an owner which other sites a connected client cannot use, and of its losses. It replaces the last
// report, and lasts as long as the client's connection.
type SiteReport struct {
	Client      events.ClientID `json:"client"`
	Incarnation string          `json:"incarnation"`
	Refused     []RefusedSite   `json:"refused"`
	// Losses are the directory's images whose guests get errors from this gateway, at most [ReportedLossesMax].
	Losses []ReportedLoss `json:"losses,omitempty"`
	// OneSite is set if the client knows no other site.
	OneSite bool `json:"one_site,omitempty"`
	// AdmitsQemu is set if the qemus of guests can use a TCP listener of the client. Release 0.6.0 refuses it.
	AdmitsQemu bool `json:"admits_qemu,omitempty"`
	// Successor is a site that the client has found to be promoted over the owner's. Release 0.6.0 refuses it.
	Successor string `json:"successor,omitempty"`
}

// ReportedLossesMax bounds the losses in a [SiteReport].
const ReportedLossesMax = 16

// ReportedLoss is an image that lacks writes that a gateway has answered. A clear after At ends the loss.
type ReportedLoss struct {
	Image events.ImageID  `json:"image"`
	At    events.Position `json:"at"`
}

// RefusedSite is a site that a client cannot use. Unless a field gives another cause, it refuses the client's key.
type RefusedSite struct {
	URL         string `json:"url"`                   // without secrets
	Certificate bool   `json:"certificate,omitempty"` // the client refuses its certificate
	Unreachable bool   `json:"unreachable,omitempty"`
}
