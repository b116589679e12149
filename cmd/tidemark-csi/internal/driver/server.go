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
	server := grpc.NewServer(grpc.UnaryInterceptor(func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		reply, err := handle(ctx, req)
		if err != nil {
			// The request stays out of the log, because mount options may be secret.
			log.Warn("call failed", "call", path.Base(info.FullMethod), "volume", volumeOf(req), "error", err)
			return nil, status.Error(codeOf(err), status.Convert(err).Message())
		}
		return reply, nil
	}))
	csi.RegisterIdentityServer(server, identity{version: version})
	service.register(server)
	defer context.AfterFunc(ctx, func() {
		defer time.AfterFunc(stopTimeout, server.Stop).Stop()
		server.GracefulStop()
	})()
	if err := server.Serve(l); ctx.Err() == nil {
		return err
	}
	return nil
}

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
	return &csi.GetPluginCapabilitiesResponse{Capabilities: []*csi.PluginCapability{
		{Type: &csi.PluginCapability_Service_{Service: &csi.PluginCapability_Service{Type: csi.PluginCapability_Service_CONTROLLER_SERVICE}}},
		{Type: &csi.PluginCapability_VolumeExpansion_{VolumeExpansion: &csi.PluginCapability_VolumeExpansion{Type: csi.PluginCapability_VolumeExpansion_ONLINE}}},
	}}, nil
}

// Probe does not ask the site: Kubernetes answers a failure with a restart, which would not bring the site back.
func (identity) Probe(context.Context, *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{}, nil
}
