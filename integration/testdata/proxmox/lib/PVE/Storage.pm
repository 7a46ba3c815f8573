# Stands in for Proxmox's module where that is not installed. It has the functions that TestProxmox
# calls, and only passes their arguments to the plugin's methods.
package PVE::Storage;

use strict;
use warnings;

use PVE::Storage::Custom::LocalsnapPlugin;

my $plugin = PVE::Storage::Plugin->lookup('localsnap');

sub APIVER { return 15 }
sub config { return { ids => {} } }

# Each returns the storage and the volume of a volume ID, in one of the two orders that the methods use.
sub id_first {
    my ($config, $volid, @rest) = @_;
    my ($id, $volname) = split /:/, $volid;
    return ($id, $config->{ids}{$id}, $volname, @rest);
}

sub config_first {
    my @arguments = @_;
    my ($id, $scfg, @rest) = id_first(@arguments);
    return ($scfg, $id, @rest);
}

sub qualified {
    my ($volid, $volname) = @_;
    my ($id) = $volid =~ /\A([\w-]+)/;
    return "$id:$volname";
}


sub map_volume                  { return $plugin->map_volume(id_first(@_)) }
sub unmap_volume                { return $plugin->unmap_volume(id_first(@_)) }
sub vdisk_free                  { return $plugin->free_image(id_first(@_)) }
sub vdisk_create_base           { return qualified($_[1], $plugin->create_base(id_first(@_))) }
sub vdisk_clone                 { return qualified($_[1], $plugin->clone_image(config_first(@_))) }
sub volume_size_info            { return $plugin->volume_size_info(config_first(@_)) }
sub volume_resize               { return $plugin->volume_resize(config_first(@_)) }
sub volume_snapshot             { return $plugin->volume_snapshot(config_first(@_)) }
sub volume_rollback_is_possible { return $plugin->volume_rollback_is_possible(config_first(@_)) }
sub volume_snapshot_rollback    { return $plugin->volume_snapshot_rollback(config_first(@_)) }
sub volume_snapshot_delete      { return $plugin->volume_snapshot_delete(config_first(@_)) }

sub rename_volume {
    my ($config, $volid, @rest) = @_;
    return $plugin->rename_volume(config_first($config, $volid =~ /\A(.*)\z/s, @rest));
}

sub path {
    my ($config, $volid, $snapname) = @_;
    my ($id, $scfg, $volname) = id_first($config, $volid);
    return $plugin->path($scfg, $volname, $id, $snapname);
}

sub vdisk_alloc {
    my ($config, $id, @rest) = @_;
    return qualified($id, $plugin->alloc_image($id, $config->{ids}{$id}, @rest));
}

sub vdisk_list {
    my ($config, $id, @rest) = @_;
    return { $id => $plugin->list_images($id, $config->{ids}{$id}, @rest) };
}

sub activate_volumes {
    my ($config, $volids, $snapname) = @_;
    $plugin->activate_volume(id_first($config, $_, $snapname)) for @{$volids};
    return;
}

sub deactivate_volumes {
    my ($config, $volids, $snapname) = @_;
    $plugin->deactivate_volume(id_first($config, $_, $snapname)) for @{$volids};
    return;
}

sub volume_has_feature {
    my ($config, $feature, @rest) = @_;
    my ($scfg, @volume) = config_first($config, @rest);
    return $plugin->volume_has_feature($scfg, $feature, @volume);
}

sub volume_export {
    my ($config, $fh, @rest) = @_;
    my ($scfg, $id, @volume) = config_first($config, @rest);
    return $plugin->volume_export($scfg, $id, $fh, @volume);
}

sub volume_import {
    my ($config, $fh, $volid, @rest) = @_;
    my ($scfg, $id, @volume) = config_first($config, $volid =~ /\A(.*)\z/s, @rest);
    return $plugin->volume_import($scfg, $id, $fh, @volume);
}

sub storage_info {
    my ($config) = @_;
    my ($id, $scfg) = %{ $config->{ids} };
    my %info = (shared => $scfg->{shared});
    @info{qw(total avail used active)} = $plugin->status($id, $scfg);
    return { $id => \%info };
}

1;
