"""Admin commands that apply to all three servers."""
