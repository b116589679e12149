package api

import (
	"strconv"

	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// Requests that fill an empty image past the journal; see package parcel.
var (
	// ParcelBegin is refused if the image has to be written through the journal.
	ParcelBegin = OfHost[ImageRequest, ParcelPlan]("parcel.begin", rpc.Plain, PrimaryOnly|Driver)
	// ParcelStep is served at each seat.
	ParcelStep = OfHost[ParcelStepRequest, Nothing]("parcel.step", rpc.Plain, PrimaryOnly|Driver)
	// ParcelCommit has all copies seal a parcel, and makes it the image's content.
	ParcelCommit = OfHost[Parcel, Nothing]("parcel.commit", rpc.Plain, PrimaryOnly|Driver)
)

// Patterns for grants.
const (
	ParcelRequests Pattern = "parcel.>" // with the data
	ParcelData     Pattern = "parcel.data.*"
)

// Parcel is the content of an image, on its way to all copies of a site.
type Parcel struct {
	ID         uint64         `json:"id,string"`
	Image      events.ImageID `json:"image"`
	Size       uint64         `json:"size"`        // bytes, of the image
	ObjectSize uint64         `json:"object_size"` // bytes
	Messages   uint64         `json:"messages"`    // sent so far
}

// Subject returns where all copies receive the parcel's data.
func (p Parcel) Subject(id events.DirectoryID) string {
	return HostSubject(id, Pattern("parcel.data."+strconv.FormatUint(p.ID, 16)))
}

// Entry returns the intent that makes the parcel its image's content.
func (p Parcel) Entry() events.ImageFilled {
	return events.ImageFilled{Image: p.Image, Size: p.Size, Parcel: p.ID}
}

// ParcelPlan says where to send a parcel.
type ParcelPlan struct {
	Parcel
	Standbys []string `json:"standbys"` // their nodes
}

// ParcelStepRequest tells one copy what to do with a parcel.
type ParcelStepRequest struct {
	Parcel
	Step ParcelVerb `json:"step"`
}

// ParcelVerb names a step.
type ParcelVerb string

// The steps.
const (
	ParcelOpen ParcelVerb = "open"
	ParcelKeep ParcelVerb = "keep" // the sender still runs
	ParcelSeal ParcelVerb = "seal"
	ParcelDrop ParcelVerb = "drop" // unless it is sealed
)
