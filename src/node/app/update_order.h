// The order in which an update takes a change to the kubelet. App has the real parts, and the model
// test runs the same order with its own.
#pragma once

#include "resources/inputs.h"

namespace ndp::app {

template <typename Parts>
void UpdateInOrder(Parts& parts) {
  // Both return false if the program ends.
  if (!parts.ReportHealth()) return;
  if (!parts.BuildResources()) return;
  const resources::Inputs in = parts.ReadHolders();
  // A CDI name must be on disk before a list has its device.
  parts.WriteCdiFiles(in);
  parts.CheckDevices(in);
  // It may end claims, and it blocks the devices that the other API or a stale claim holds.
  parts.CheckApis(in);
  parts.BuildLedger(in);
  // No later part may block devices.
  const bool maintenance_changed = parts.Maintain(in);
  // Only now is it known which devices are withheld.
  const bool resources_changed = parts.CompareMigLayouts();
  if (maintenance_changed || resources_changed) parts.BuildLedger(in);
  if (parts.MayOffer()) parts.Offer(in);
}

}  // namespace ndp::app
