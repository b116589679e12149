package driver

import (
	"context"
	"log/slog"
	"net"
	"path"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// Name is what storage classes and persistent volumes call the driver.
const Name = "csi.tidemark"

const (
	// callTimeout bounds a call, and so the time for which it locks its volume.
	callTimeout = 10 * time.Minute
	// stopTimeout is how long running calls may take after the driver was told to stop.
	stopTimeout = 20 * time.Second
)

// Service is a [Controller] or a [Node].
type Service interface {
	register(grpc.ServiceRegistrar)
}

// Serve answers calls to a service, and to the identity service, until ctx ends.
func Serve(ctx context.Context, l net.Listener, service Service, version string, log *slog.Logger) error {
	intercept := func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		reply, err := handle(ctx, req)
		if err != nil {
			// The request stays out of the log, because mount options may be secret.
			log.Warn("call failed", "call", path.Base(info.FullMethod), "volume", volumeOf(req), "error", err)
			return nil, status.Error(codeOf(err), status.Convert(err).Message())
		}
		return reply, nil
	}
	server := grpc.NewServer(grpc.UnaryInterceptor(intercept))
	csi.RegisterIdentityServer(server, identity{version: version})
	service.register(server)

	// When ctx ends, the running calls get stopTimeout to finish.
	stopWatching := context.AfterFunc(ctx, func() {
		forcedStop := time.AfterFunc(stopTimeout, server.Stop)
		defer forcedStop.Stop()
		server.GracefulStop()
	})
	defer stopWatching()
	if err := server.Serve(l); ctx.Err() == nil {
		return err
	}
	return nil
}

// volumeOf returns the id or the name that a request has, for the log.
func volumeOf(req any) string {
	switch r := req.(type) {
	case interface{ GetVolumeId() string }:
		return r.GetVolumeId()
	case interface{ GetName() string }:
		return r.GetName()
	}
	return ""
}

type identity struct {
	csi.UnimplementedIdentityServer
	version string
}

func (i identity) GetPluginInfo(context.Context, *csi.GetPluginInfoRequest) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: Name, VendorVersion: i.version}, nil
}

func (identity) GetPluginCapabilities(context.Context, *csi.GetPluginCapabilitiesRequest) (*csi.GetPluginCapabilitiesResponse, error) {
	controller := &csi.PluginCapability_Service{Type: csi.PluginCapability_Service_CONTROLLER_SERVICE}
	expansion := &csi.PluginCapability_VolumeExpansion{Type: csi.PluginCapability_VolumeExpansion_ONLINE}
	return &csi.GetPluginCapabilitiesResponse{Capabilities: []*csi.PluginCapability{
		{Type: &csi.PluginCapability_Service_{Service: controller}},
		{Type: &csi.PluginCapability_VolumeExpansion_{VolumeExpansion: expansion}},
	}}, nil
}

// Probe does not ask the site: Kubernetes answers a failure with a restart, which would not bring the site back.
func (identity) Probe(context.Context, *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{}, nil
}
