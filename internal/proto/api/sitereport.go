package api

import "tidemark/events"

// RefusedSitesMax bounds the sites in a [SiteReport].
const RefusedSitesMax = 8

// SiteReport tells an owner which other sites a connected client cannot use. It replaces the last report, and lasts
// as long as the client's connection.
type SiteReport struct {
	Client      events.ClientID `json:"client"`
	Incarnation string          `json:"incarnation"`
	Refused     []RefusedSite   `json:"refused"`
}

// RefusedSite is a site that a client cannot use. Unless a field gives another cause, it refuses the client's key.
type RefusedSite struct {
	URL         string `json:"url"`                   // without secrets
	Certificate bool   `json:"certificate,omitempty"` // the client refuses its certificate
	Unreachable bool   `json:"unreachable,omitempty"`
}
