"""A loop with Accelerate whose parameters and optimizer are in the store.

torchrun --nproc-per-node 2 examples/accelerate_loop.py 127.0.0.1:7070
"""

import sys

import torch
from accelerate import Accelerator
from accelerate.utils import set_seed
from sklearn.datasets import load_digits
from torch.utils.data import DataLoader, TensorDataset

import tensorhold
import tensorhold.torch as th


def train(servers, epochs):
    # Without cpu=True, processes on CPUs take themselves for the only one.
    accelerator = Accelerator(cpu=not torch.cuda.is_available(), gradient_accumulation_steps=2)
    rank, workers = accelerator.process_index, accelerator.num_processes
    set_seed(0)
    net = torch.nn.Sequential(torch.nn.Linear(64, 128), torch.nn.ReLU(), torch.nn.Linear(128, 10))
    # Without DistributedDataParallel, since the store averages gradients. The module still trains.
    net = accelerator.prepare_model(net, evaluation_mode=True)
    x, y = load_digits(return_X_y=True)
    data = TensorDataset(torch.tensor(x, dtype=torch.float32) / 16, torch.tensor(y))
    loader = DataLoader(data, batch_size=32, shuffle=True, drop_last=True)
    losses = []
    with tensorhold.connect(servers) as client:
        adam = torch.optim.AdamW(net.parameters(), lr=3e-3)
        model = {"optimizer": adam, "consistency": "bsp", "workers": workers, "exist_ok": True}
        th.create_from_module(client, "accelerate", net, **model)
        with client.join("accelerate", rank, workers) as worker:
            optimizer = th.RemoteOptimizer(net, worker)
            steps = epochs * len(loader) // 2
            schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, steps)
            loader, optimizer, schedule = accelerator.prepare(loader, optimizer, schedule)
            for _ in range(epochs):
                for inputs, labels in loader:
                    with accelerator.accumulate(net):
                        loss = torch.nn.functional.cross_entropy(net(inputs), labels)
                        accelerator.backward(loss)
                        if accelerator.sync_gradients:  # each process clips its own
                            accelerator.clip_grad_norm_(net.parameters(), 1.0)
                        optimizer.step()
                        schedule.step()
                        optimizer.zero_grad()
                    losses.append(accelerator.gather(loss.detach()).mean().item())
                accelerator.print(f"loss {losses[-1]:.4f}, rate {schedule.get_last_lr()[0]:.6f}")
    return losses


if __name__ == "__main__":
    train(sys.argv[1], int((sys.argv[2:] or [10])[0]))
