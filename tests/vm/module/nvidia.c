// Stands in for NVIDIA's kernel module: device numbers that open, /sys/module/nvidia, files in /proc/driver
// and records in the kernel log. Like the real one, it has no class in sysfs, so udev makes no nodes or links.
#include <linux/fs.h>
#include <linux/kernel_read_file.h>
#include <linux/module.h>
#include <linux/proc_fs.h>
#include <linux/seq_file.h>
#include <linux/slab.h>
#include <linux/vmalloc.h>

#define MINORS (1 << 16)
#define MACHINE "/var/lib/machine/root/proc/"

static const struct {
  unsigned major;
  const char* name;
} kDevices[] = {{195, "nvidia"}, {236, "nvidia-caps"}, {508, "nvidia-uvm"}};
static const char* const kDirectories[] = {"driver/nvidia", "driver/nvidia-caps", "driver/nvidia-nvswitch"};

// An open node keeps the module loaded.
static const struct file_operations kOperations = {.owner = THIS_MODULE};

static int Show(struct seq_file* file, void* unused) {
  seq_puts(file, file->private);
  return 0;
}

// Copies a file of the simulated machine, such as driver/nvidia/version, or an empty directory to /proc.
// The few copies are never freed.
static int Publish(const char* name, const struct kernel_param* unused) {
  char path[256];
  void* content = NULL;
  ssize_t size;

  snprintf(path, sizeof path, MACHINE "%s", name);
  size = kernel_read_file_from_path(path, 0, &content, INT_MAX, NULL, READING_UNKNOWN);
  if (size == -EINVAL) return proc_mkdir(name, NULL) ? 0 : -EINVAL;  // not a regular file
  if (size < 0) return size;
  size = proc_create_single_data(name, 0444, NULL, Show, kmemdup_nul(content, size, GFP_KERNEL)) ? 0 : -EINVAL;
  vfree(content);
  return size;
}
module_param_call(publish, Publish, NULL, NULL, 0200);

static int Log(const char* text, const struct kernel_param* unused) {
  printk(KERN_WARNING "%s\n", text);
  return 0;
}
module_param_call(log, Log, NULL, NULL, 0200);

static int __init Load(void) {
  for (int i = 0; i < ARRAY_SIZE(kDevices); ++i) {
    const int error = __register_chrdev(kDevices[i].major, 0, MINORS, kDevices[i].name, &kOperations);
    if (error < 0) {
      while (i-- > 0) __unregister_chrdev(kDevices[i].major, 0, MINORS, kDevices[i].name);
      return error;
    }
  }
  printk(KERN_WARNING "NVRM: loading NVIDIA UNIX x86_64 Kernel Module\n");
  return 0;
}
module_init(Load);

static void __exit Unload(void) {
  for (int i = 0; i < ARRAY_SIZE(kDirectories); ++i) remove_proc_subtree(kDirectories[i], NULL);
  for (int i = 0; i < ARRAY_SIZE(kDevices); ++i) __unregister_chrdev(kDevices[i].major, 0, MINORS, kDevices[i].name);
}
module_exit(Unload);

MODULE_LICENSE("GPL");
