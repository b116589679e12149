package client_test

import (
	"testing"

	"tidemark/internal/base/fault"
	"tidemark/internal/gateway"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/deviceproto"
)

// wanted identifies the image that has the name n.
func (s *site) wanted() deviceproto.Wanted {
	image := ask(s, api.ImageInfo, api.ImageRequest{Image: "n"})
	return deviceproto.Wanted{UUID: image.UUID, Image: image.ID}
}

// replaceImage gives the name n to a new image, and returns the former one.
func (s *site) replaceImage() deviceproto.Wanted {
	former := s.wanted()
	ask(s, api.ImageRename, api.ImageNameRequest{Image: "n", NewName: "old"})
	s.addImage()
	return former
}

func TestMappingRefusesANamesake(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	p := h.helper("p", false)
	p.req.Wanted = s.replaceImage()
	p.wantRefused(deviceproto.Map, fault.SplitBrain, s.wanted().UUID)
	h.awaitLeft()
}

func TestMappingRefusesAnotherDirectoryOfItsName(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	p := h.helper("p", false)
	p.req.Wanted = deviceproto.Wanted{UUID: deviceproto.Identity{History: "elsewhere", Image: 1}.UUID(), Image: 1}
	p.wantRefused(deviceproto.Map, fault.SplitBrain, "is another directory")
	h.helper("old", false).must(deviceproto.Map)
	s.sever("h")
	p.wantRefused(deviceproto.Map, fault.SplitBrain, "still uses another directory")
}

// The namesake has the lost image's number, and so its UUID.
func TestMappingEndsIfItsImageIsLostToANamesake(t *testing.T) {
	t.Parallel()
	s := newSite(t, brief)
	point := s.point()
	h := s.addImage().host("h", gateway.Config{})
	p := h.helper("p", false)
	p.must(deviceproto.Map)
	h.kill()
	s.promoteByForce(point)
	s.awaitWindowsEnd()
	s.addImage()
	h.start()
	p.wantRefused(deviceproto.Resume, deviceproto.Ended, "")
}

func TestGuestDoesNotReconnectToANamesake(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h := s.host("h", gateway.Config{})
	h.connect().put(0, 'a')
	former := s.replaceImage()
	h.restart()
	_, err := h.client.Exports().Open(s.ctx, directory+"/n")
	s.wantError("the guest's return", err, "busy", s.wanted().UUID, "client clear "+directory+"/"+former.UUID)
	ask(s, api.ClientClearImage, api.ImageRequest{Image: former.UUID})
	h.awaitLeft()
	h.connect().want("")
}

func TestNoFreezeOfANameThatMeansTwoImages(t *testing.T) {
	t.Parallel()
	s := withImage(t)
	h, _ := s.freezingHost("h", false)
	h.helper("old", false).must(deviceproto.Map)
	former := s.replaceImage()
	h.helper("new", false).must(deviceproto.Map)
	s.wantFreezeFailed(s.snapFrozen("s"), "two images", former.UUID, s.wanted().UUID)
}
