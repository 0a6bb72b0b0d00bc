// nvidia-modprobe only looks whether this module is loaded.
#include <linux/module.h>

MODULE_LICENSE("GPL");
